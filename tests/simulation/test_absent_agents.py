"""What happens to the runs of agents that are stopped, unreachable or out of slots."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime

import pytest

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from meshcron.formats.protocol import UNASKED
from tests.simulation.cluster import SHORT, Cluster, Host
from tests.simulation.scenes import (
    armed_at,
    at_end,
    changed,
    follower,
    grown,
    led,
    put,
    run_now,
    runs_of,
    voters_are,
)


def test_an_agent_that_stood_still_accuses_nobody() -> None:
    """It heard nobody while it slept: that is its own fault, and no verdict follows from it."""
    world = grown(48)
    sleeper = follower(world)
    sleeper.pause(5 * SECOND_US)
    world.run_for(4.99)
    accused: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if host is sleeper and isinstance(message, messages.AnyHeartbeat):
            accused.extend(message.suspects)
        return False

    world.tap = tap
    sleeper.backlog.clear()  # nothing in its sockets speaks for the others
    world.run_for(1)
    assert not accused, "it accuses others of its own silence"
    at_end(world)


@pytest.mark.slow
def test_an_agent_that_stood_still_starts_what_is_in_time_and_says_what_is_not() -> None:
    """SIGSTOP for 10 s with ticks armed: those that may start within 2 s are skipped as late, those that may within a
    minute start once. From protocol 3 on, the late ones are recorded as missed (test_away.py)."""
    world = grown(48, unasked=2)
    world.lasts_us = SECOND_US // 2
    sleeper, leader = follower(world), led(world)
    here = {"at": str(sleeper.number)}
    jobs = {
        put(world, f"within{seconds}", tags=here, concurrency="allow", start_deadline_us=seconds * SECOND_US): seconds
        for seconds in (2, 60)
    }
    world.run_for(3)
    assert world.run_until(lambda: len(armed_at(sleeper)) >= 4, 3)
    armed = armed_at(sleeper)
    sleeper.pause(10 * SECOND_US)
    world.run_for(15)
    told = {
        seconds: [
            (one.status, one.reason.partition(":")[0], world.starts[one.id])
            for one in runs_of(world, uid)
            if one.id in armed
        ]
        for uid, seconds in jobs.items()
    }
    assert set(told[2]) == {(Status.SKIPPED, "late", 0)}, "what is too late starts all the same"
    assert set(told[60]) == {(Status.SUCCESS, "", 1)}, "what is in time does not start once"
    assert led(world) is leader
    at_end(world)


@pytest.mark.slow
def test_a_late_result_turns_lost_into_the_truth() -> None:
    """Silent for longer than `lost_us`: its run is lost, that is unknown, until it says what became of it."""
    world = grown(28)
    away = follower(world)
    world.lasts_us = 8 * SECOND_US
    uid = put(world, "long", "@every 1h", tags={"at": str(away.number)}, start_deadline_us=3 * SECOND_US)
    assert world.run_until(lambda: led(world).agent.state.jobs[uid].next_wall_us > 0, 1)
    run_now(world, "long")
    world.run_for(1)
    assert away.processes
    world.split([away])
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 2 * SECOND_US):
        world.run_for(SHORT.lost_us / SECOND_US + 122)
    lost = runs_of(world, uid)
    assert [one.status for one in lost] == [Status.LOST]
    assert led(world).agent.state.jobs[uid].error_count == 1
    world.heal()
    world.run_for(5)
    told = runs_of(world, uid)
    assert [(one.status, one.reason) for one in told] == [(Status.SUCCESS, "was lost: its agent is gone")]
    assert led(world).agent.state.jobs[uid].error_count == 0
    assert led(world).agent.state.jobs[uid].success_count == 1
    assert list(world.starts.values()) == [1]
    at_end(world)


def two_workers(seed: int, name: str, *, unasked: int = UNASKED, **more: object) -> tuple[Cluster, int]:
    """Three that vote, two that work, and a job for one of the two that is run again where it was lost."""
    world = Cluster(seed, unasked=unasked)
    for _ in range(3):
        world.add().start()
    for _ in range(2):
        world.add({"role": "worker"}, can_vote=False).start()
    voters_are(world, 3)
    return world, put(world, name, "@manually", tags={"role": "worker:1"}, on_lost="rerun", **more)


def test_what_may_still_start_is_not_lost() -> None:
    """Its agent is silent for longer than `lost_us`, and until start_by a copy of its order may arrive: run elsewhere
    meanwhile it would run twice."""
    world, uid = two_workers(69, "once")
    world.hold = lambda _source, _to, message: isinstance(message, messages.Run)
    run_now(world, "once")
    world.run_for(0.1)
    (order,) = runs_of(world, uid)
    away = world.by_node(order.node_id)
    assert away is not None
    world.split([away])
    hung, world.hung = world.hung, []
    world.hold = None
    world.run_for(SHORT.lost_us / SECOND_US + 30)
    known = [one.status for one in runs_of(world, uid)]
    assert known == [Status.ARMED], "it may still start, and is taken for lost"
    world.hung = hung
    world.heal()
    world.release()
    world.run_for(5)
    assert list(world.starts) == [order.id]
    at_end(world)


def test_what_may_still_run_until_its_timeout_is_not_lost() -> None:
    """Its agent is cut off, and ends it in time by itself. Until then, and a kill takes ten seconds more, nobody takes
    it for lost."""
    world, uid = two_workers(70, "long", timeout_us=30 * SECOND_US)
    world.lasts_us = 35 * SECOND_US
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 2 * SECOND_US):
        run_now(world, "long")
    assert world.run_until(lambda: bool(world.starts), 1)
    (away,) = (host for host in world.hosts if host.processes)
    world.split([away])
    world.run_for(32)
    known = [one.status for one in runs_of(world, uid)]
    assert known in ([Status.RUNNING], [Status.ARMED]), "it may still run, and is taken for lost"
    world.heal()
    world.run_for(5)
    assert [one.status for one in runs_of(world, uid)] == [Status.TIMEOUT]
    assert list(world.starts.values()) == [1]
    at_end(world)


def test_only_a_failure_within_the_retries_is_tried_again() -> None:
    """What would be run again where it was lost gets no more attempts after failures, and what never started none."""
    world, uid = two_workers(71, "again", retries=1, unasked=2)  # later protocols repeat a late order
    world.lasts_us = 3600 * SECOND_US
    run_now(world, "again")
    for attempt in (1, 2):
        assert world.run_until(lambda attempt=attempt: len(world.starts) == attempt, 3)  # type: ignore[misc]
        (running,) = (host for host in world.hosts if host.processes)
        running.end(next(iter(running.processes)), 1, None)
    world.run_for(3)
    assert [one.status for one in runs_of(world, uid)] == [Status.FAILED] * 2
    world.hold = lambda _source, _to, message: isinstance(message, messages.Run)
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", SECOND_US):
        run_now(world, "again")
        world.run_for(1.5)
        world.hold = None
        world.release()
        world.run_for(3)
    assert [(one.status, one.reason) for one in runs_of(world, uid)[2:]] == [(Status.SKIPPED, "late")]
    at_end(world)


def test_an_agent_that_is_back_gets_its_orders_at_once() -> None:
    """They were repeated ever more seldom while it was away; the first beat that is heard of it changes that."""
    world = grown(63)
    away = follower(world)
    put(world, "tick", tags={"at": str(away.number)}, concurrency="allow", start_deadline_us=60 * SECOND_US)
    world.run_for(5)
    world.split([away])
    world.run_for(4.5)
    before = set(world.starts)
    open_there = set(led(world).agent.state.open) - before
    assert len(open_there) >= 2
    world.heal()
    world.run_for(0.7)
    assert open_there <= set(world.starts), "within a beat and a repetition"
    at_end(world)


def test_an_agent_starts_no_more_than_it_has_slots() -> None:
    """Each process runs for longer than the next tick takes to come. The rest waits for a slot, in its order; an agent
    that starts anew counts those that it finds running."""
    world = Cluster(66)
    host = world.add()
    host.slots = 2
    host.start()
    voters_are(world, 1)
    world.lasts_us = 5 * SECOND_US
    uid = put(world, "tick", concurrency="allow")
    world.run_for(8)
    assert len(host.processes) == 2
    host.crash()
    host.start()
    world.run_for(12)
    assert len(host.processes) == 2
    statuses = [one.status for one in runs_of(world, uid)]
    assert statuses[:4] == [Status.SUCCESS] * 4
    assert Status.ARMED in statuses
    assert max(world.starts.values()) == 1


def test_what_waits_for_a_slot_waits_no_longer_than_start_by_after_a_restart() -> None:
    """In the session that accepted it, it may wait for ten minutes. While its agent was away it may have been taken for
    lost."""
    world = Cluster(76)
    host = world.add()
    host.slots = 1
    host.start()
    voters_are(world, 1)
    world.lasts_us = 10 * SECOND_US
    put(world, "long", "@manually")
    uid = put(world, "next", "@manually", start_deadline_us=600 * SECOND_US)
    run_now(world, "long")
    world.run_for(1)
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 4 * SECOND_US):
        run_now(world, "next")
        world.run_for(1)
    host.crash()
    host.start()
    world.run_for(12)
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [
        (Status.SKIPPED, "late: the agent was away"),
    ], "it starts after start_by"
    at_end(world)


@pytest.mark.slow
def test_ticks_that_are_due_together_are_spread_over_idle_agents() -> None:
    """Each of the 300 jobs wants one of three agents, in the same second: "the least busy" are those that have the
    fewest to do, not those that said so in their last beat (api.md, Jobs, tags)."""
    world = grown(70)
    leader = led(world)
    due = datetime.fromtimestamp(leader.agent.clock.wall_us(leader.now()) // SECOND_US + 60, UTC)
    for n in range(300):
        put(world, f"job{n}", f"@at {due:%Y-%m-%dT%H:%M:%SZ}", tags={"role": "web:1"})
    world.run_for(70)
    ran = Counter(run.agent for run in led(world).disk.executions.values())
    assert ran.total() == 300
    assert all(ran[host.name] >= 90 for host in world.hosts), f"one agent has most to do: {ran}"
    at_end(world)
