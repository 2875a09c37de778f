"""Tests the runs of agents that are frozen, unreachable or out of slots."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime

import pytest

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from tests.simulation.cluster import SHORT, Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    armed_at,
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    put,
    run_now,
    runs_of,
    voters_are,
)


def test_a_frozen_agent_suspects_no_member_when_it_resumes() -> None:
    """An agent receives no heartbeats while it is frozen for 5 s. The silence is its own fault, so it suspects no other
    member."""
    world = formed_cluster(48)
    frozen = follower(world)
    frozen.pause(5 * SECOND_US)
    world.run_for(4.99)
    suspected: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if host is frozen and isinstance(message, messages.AnyHeartbeat):
            suspected.extend(message.suspects)
        return False

    world.tap = tap
    frozen.backlog.clear()  # drop the queued heartbeats, which would show that the others are alive
    world.run_for(1)
    assert not suspected, "it accuses others of its own silence"
    at_end(world)


@pytest.mark.slow
def test_a_frozen_agent_starts_only_the_runs_still_within_their_deadline() -> None:
    """An agent with armed runs is frozen for 10 s. When it resumes, it skips the runs that may start at most 2 s late.
    The runs that may start 60 s late start once."""
    world = formed_cluster(48)
    world.lasts_us = SECOND_US // 2
    frozen, leader = follower(world), led(world)
    here = {"at": str(frozen.number)}
    jobs = {
        put(world, f"within{seconds}", tags=here, concurrency="allow", start_deadline_us=seconds * SECOND_US): seconds
        for seconds in (2, 60)
    }
    world.run_for(3)
    assert world.run_until(lambda: len(armed_at(frozen)) >= 4, 3)
    armed = armed_at(frozen)
    frozen.pause(10 * SECOND_US)
    world.run_for(15)
    results = {
        seconds: [
            (one.status, one.reason.partition("was lost")[0].removesuffix("; "), world.starts[one.id])
            for one in runs_of(world, uid)
            if one.id in armed
        ]
        for uid, seconds in jobs.items()
    }
    missed = "agent down for longer than start_deadline (2 s)"
    assert set(results[2]) == {(Status.SKIPPED, missed, 0)}, "what is too late starts all the same"
    assert set(results[60]) == {(Status.SUCCESS, "", 1)}, "what is in time does not start once"
    assert led(world) is leader
    at_end(world)


@pytest.mark.slow
def test_a_late_result_replaces_the_lost_status() -> None:
    """A run is recorded as `lost`, because its agent is unreachable for minutes. When the agent returns and reports
    success, the record and the job's counters are corrected."""
    world = formed_cluster(28)
    offline = follower(world)
    world.lasts_us = 8 * SECOND_US
    uid = put(world, "long", "@every 1h", tags={"at": str(offline.number)}, start_deadline_us=3 * SECOND_US)
    assert world.run_until(lambda: led(world).agent.state.jobs[uid].next_wall_us > 0, 1)
    run_now(world, "long")
    world.run_for(1)
    assert offline.processes
    world.split([offline])
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 2 * SECOND_US):
        world.run_for(SHORT.lost_us / SECOND_US + 122)
    lost = runs_of(world, uid)
    assert [one.status for one in lost] == [Status.LOST]
    assert led(world).agent.state.jobs[uid].error_count == 1
    world.heal()
    world.run_for(5)
    results = runs_of(world, uid)
    assert [(one.status, one.reason) for one in results] == [(Status.SUCCESS, "was lost: its agent is gone")]
    assert led(world).agent.state.jobs[uid].error_count == 0
    assert led(world).agent.state.jobs[uid].success_count == 1
    assert list(world.starts.values()) == [1]
    at_end(world)


def two_workers(seed: int, name: str, **more: object) -> tuple[Cluster, int]:
    """Return a cluster of three voters and two workers, and the uid of a job for one worker with `on_lost: rerun`."""
    world = Cluster(seed)
    for _ in range(3):
        world.add().start()
    for _ in range(2):
        world.add({"role": "worker"}, can_vote=False).start()
    voters_are(world, 3)
    return world, put(world, name, "@manually", tags={"role": "worker:1"}, on_lost="rerun", **more)


def test_a_run_is_not_lost_while_its_order_may_still_arrive() -> None:
    """An order is delayed in the network, and its agent is silent for long enough to count as gone. The order has not
    yet expired, so the run is not recorded as `lost`: repeating it on another machine could make it run twice."""
    world, uid = two_workers(69, "once")
    world.hold = lambda _source, _to, message: isinstance(message, messages.Run)
    run_now(world, "once")
    world.run_for(0.1)
    (order,) = runs_of(world, uid)
    offline = world.by_node(order.node_id)
    assert offline is not None
    world.split([offline])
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


def test_a_run_is_not_lost_before_its_timeout_has_passed() -> None:
    """A disconnected agent enforces the job's timeout by itself. The leader does not record the run as lost before that
    timeout, plus ten seconds for the kill."""
    world, uid = two_workers(70, "long", timeout_us=30 * SECOND_US)
    world.lasts_us = 35 * SECOND_US
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 2 * SECOND_US):
        run_now(world, "long")
    assert world.run_until(lambda: bool(world.starts), 1)
    (offline,) = (host for host in world.hosts if host.processes)
    world.split([offline])
    world.run_for(32)
    known = [one.status for one in runs_of(world, uid)]
    assert known in ([Status.RUNNING], [Status.ARMED]), "it may still run, and is taken for lost"
    world.heal()
    world.run_for(5)
    assert [one.status for one in runs_of(world, uid)] == [Status.TIMEOUT]
    assert list(world.starts.values()) == [1]
    at_end(world)


def test_the_on_lost_rerun_setting_does_not_repeat_failed_or_skipped_runs() -> None:
    """`on_lost: rerun` applies only to lost runs. A failing run with one retry still gets exactly two attempts, and a
    skipped run is not repeated."""
    world, uid = two_workers(71, "again", retries=1)
    world.lasts_us = 3600 * SECOND_US
    run_now(world, "again")
    for attempt in (1, 2):
        assert world.run_until(lambda attempt=attempt: len(world.starts) == attempt, 3)  # type: ignore[misc]
        (running,) = (host for host in world.hosts if host.processes)
        running.launcher.end(next(iter(running.processes)), 1, None)
    world.run_for(3)
    assert [one.status for one in runs_of(world, uid)] == [Status.FAILED] * 2
    world.hold = lambda _source, _to, message: isinstance(message, messages.Run)
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", SECOND_US):
        run_now(world, "again")
        world.run_for(1.5)
        world.hold = None
        world.release()
        world.run_for(3)
    late = [(one.status, one.reason) for one in runs_of(world, uid)[2:]]
    assert late == [(Status.SKIPPED, "late")], "a skipped run is repeated"
    at_end(world)


def test_a_reconnected_agent_gets_its_orders_at_once() -> None:
    """The leader resends orders with a growing backoff while an agent is unreachable. The agent's first heartbeat ends
    the backoff."""
    world = formed_cluster(63)
    offline = follower(world)
    put(world, "tick", tags={"at": str(offline.number)}, concurrency="allow", start_deadline_us=60 * SECOND_US)
    world.run_for(5)
    world.split([offline])
    world.run_for(4.5)
    before = set(world.starts)
    open_there = set(led(world).agent.state.open) - before
    assert len(open_there) >= 2
    world.heal()
    world.run_for(0.7)
    assert open_there <= set(world.starts), "within a beat and a repetition"
    at_end(world)


def test_an_agent_runs_no_more_processes_than_it_has_slots() -> None:
    """Runs last longer than the interval between ticks, so later runs wait in order for a slot. A restarted agent
    counts the processes that are still running."""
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


def test_a_run_that_waits_for_a_slot_is_skipped_if_its_order_expires_after_an_agent_restart() -> None:
    """A run waits for a slot when its agent restarts. Once its order expires, the run is skipped, because the leader
    may have recorded it as `lost` while the agent was down."""
    world = Cluster(76)
    host = world.add()
    host.slots = 1
    host.start()
    voters_are(world, 1)
    world.lasts_us = 10 * SECOND_US
    put(world, "long", "@manually")
    # Without the restart, this start deadline would let the run wait ten minutes.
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
    """300 jobs are due in the same second, and each may run on any one of three agents. Every agent gets at least 90 of
    them."""
    world = formed_cluster(70)
    leader = led(world)
    due = datetime.fromtimestamp(leader.agent.clock.wall_us(leader.now()) // SECOND_US + 60, UTC)
    for n in range(300):
        put(world, f"job{n}", f"@at {due:%Y-%m-%dT%H:%M:%SZ}", tags={"role": "web:1"})
    world.run_for(70)
    ran = Counter(run.agent for run in led(world).disk.executions.values())
    assert ran.total() == 300
    # To find the least busy agent, the leader must count the runs that it has just assigned, not the load in the last
    # heartbeat.
    assert all(ran[host.name] >= 90 for host in world.hosts), f"one agent has most to do: {ran}"
    at_end(world)
