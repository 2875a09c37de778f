"""One agent under random faults: crashes between any two effects, a slow disk, clock steps, and user requests."""

from __future__ import annotations

import os

import msgspec
import pytest

from meshcron.core.catalog.state.state import State
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import History, Job, Status
from meshcron.domain.reasons import WAITING_FOR_EARLIER, WAITING_FOR_PREVIOUS
from tests.simulation.cluster import seeded_rng
from tests.simulation.cluster_seeds import has_standalone_jobs
from tests.simulation.invariants import check_recorded
from tests.simulation.replay import replayed
from tests.simulation.world import World, unaccounted_ticks

SEEDS = int(os.environ.get("MESHCRON_SEEDS", "200"))
FIRST = int(os.environ.get("MESHCRON_FIRST_SEED", "0"))
BATCH = 2
"""The number of seeds in one test. Many small tests keep all processors busy until the end."""
POLICIES = ("allow", "forbid", "queue", "replace")


def simulate_seed(seed: int) -> World:
    """Simulate 60 seconds of faults, then 30 seconds without any."""
    world = World(seed)
    rng = world.random
    world.start()
    world.run_for(1)
    for at, policy in enumerate(POLICIES):
        world.put(
            Job(
                name=f"{policy}",
                schedule=rng.choice(("* * * * * *", "*/2 * * * * *", "@every 3s")),
                command="true",
                concurrency=policy,  # type: ignore[arg-type]
                retries=rng.choice((0, 0, 2)),
                retry_delay_us=rng.choice((0, SECOND_US)),
                on_lost=rng.choice(("lost", "rerun")),
                catch_up=rng.choice(("skip", "latest", "all")),
                timeout_us=rng.choice((0, 0, 2 * SECOND_US)),
                history=msgspec.structs.replace(Job(name="x", schedule="x").history, runs=100_000),
            )
        )
        world.run_for(0.2 + at * 0.1)
    if has_standalone_jobs(seed):
        own = seeded_rng(seed, "standalone")
        policies = {"concurrency": own.choice(POLICIES[:2]), "catch_up": own.choice(("skip", "latest", "all"))}
        job = Job(name="own", schedule="* * * * * *", command="true", standalone=True, **policies)
        world.put(msgspec.structs.replace(job, history=History(runs=100_000)))
    world.run_for(2)
    world.crash_chance = rng.choice((0.0005, 0.002, 0.01))
    trouble_ends = world.boot_us + 60 * SECOND_US
    while world.boot_us < trouble_ends:
        world.run_for(rng.random() * 3)
        if not world.is_up:
            world.run_for(rng.choice((0.05, 1, 5, 15)))
            world.start()
        elif rng.random() < 0.2:
            world.ask(f"run-{world.order}", commands.RunJob(rng.choice(POLICIES)))
        elif rng.random() < 0.05:
            world.ask(f"pause-{world.order}", commands.SetPaused(rng.random() < 0.5))
    world.crash_chance = 0.0
    if not world.is_up:
        world.start()
    world.run_for(5)  # it may have started a moment ago
    world.ask("unpause", commands.SetPaused(False))
    world.run_for(30)
    world.settled_us = world.now().wall_us - 15 * SECOND_US
    state = world.agent.state
    late = (run for run in state.waiting.values() if run.trigger == "catch_up" or _follows_catch_ups(state, run))
    world.in_line = {state.record_id(run) for run in late if run.reason in (WAITING_FOR_EARLIER, WAITING_FOR_PREVIOUS)}
    world.ask("pause", commands.SetPaused(True))
    world.run_for(15)
    while world.disk_free_us > world.boot_us:  # the leader records paused ticks now and then
        world.run_for(0.1)
    return world


def _follows_catch_ups(state, run) -> bool:
    """Whether a tick is queued behind the missed times of its job, which all run first."""
    return run.is_queued and any(other.trigger == "catch_up" for other in state.waiting_for(run.uid))


def check(world: World) -> None:
    """Assert the invariants of core/DESIGN.md that concern a single agent."""
    assert world.is_up
    assert world.agent.leading, "18: after 10 s without faults there is a leader"
    settled_us = world.settled_us
    for uid, state in world.agent.state.jobs.items():
        wrong = unaccounted_ticks(world.disk, uid, settled_us)
        assert not wrong, f"P2: job {state.job.name} has ticks without exactly one record: {wrong[:5]}"
    for execution in world.disk.executions.values():
        # 11: in bounded time every open intent is final or running on a live agent.
        old = execution.scheduled_wall_us < settled_us and not execution.status.final
        assert not old or execution.id in {*world.alive, *world.in_line}, f"11: {execution} is open for ever"
        if execution.status is Status.SUCCESS:
            assert world.starts[execution.id] == 1
    check_recorded(world.disk)
    loaded = State.load(world.disk.load())
    assert loaded.jobs == world.agent.state.jobs, "5: the rows on disk are not the state in memory"
    assert loaded.pending == world.agent.state.pending
    assert loaded.calls == world.agent.state.calls
    assert set(loaded.open) == set(world.agent.state.open)


def run_and_check_seed(seed: int) -> World:
    """Simulate and check one seed. Raises AssertionError for a violated invariant."""
    check(world := simulate_seed(seed))
    return world


@pytest.mark.parametrize("first", range(FIRST, FIRST + SEEDS, BATCH))
def test_random_faults_neither_lose_nor_duplicate_a_tick(first: int) -> None:
    """For every seed, each tick has exactly one record and no execution starts twice."""
    for seed in range(first, min(first + BATCH, FIRST + SEEDS)):
        with replayed(seed, f"scripts/seeds --alone 1 {seed}"):
            run_and_check_seed(seed)
