"""Compares the state transition tables behind the DESIGN.md diagrams with what agents do in fixed scenarios.

Every observed transition must be listed, and every listed transition must be observed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

import pytest

from meshcron.core import effects
from meshcron.core.catalog.members import STANDING_CHANGES
from meshcron.core.ledger.raft_state import ROLE_CHANGES
from meshcron.core.runner.execution import SEEN_CHANGES
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import STATUS_CHANGES, Status
from meshcron.formats import messages
from tests.simulation import scenes
from tests.simulation import test_absent_agents as absent_agents
from tests.simulation import test_disks as disks
from tests.simulation import test_elections as elections
from tests.simulation import test_leadership as leadership
from tests.simulation import test_member_settings as member_settings
from tests.simulation import test_membership as membership
from tests.simulation import test_monitors as monitors
from tests.simulation import test_orders as orders
from tests.simulation import test_recovery as recovery
from tests.simulation import test_start_barriers as barriers
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.watching import Change, watched

NEVER: dict[str, dict[Change, str]] = {
    "status": {("running", "skipped"): "only an agent whose disk went back denies what it has started"},
    "standing": {
        ("leaving voter", None): "a recovery in the second in which a voter gives up its seat",
        ("leaving", "voter"): "the same, of the one that goes",
        ("leaving voter", "voter"): "the same",
    },
}
"""The listed transitions that no scenario shows, each with the reason why it is listed."""


def statuses(world: Cluster, uid: int) -> set[Status]:
    """Return the statuses of all records of a job."""
    return {one.status for one in scenes.runs_of(world, uid)}


def jobs_of_every_ending(world: Cluster, where: Host) -> dict[str, int]:
    """Add jobs whose commands run until the scenario ends them, and one job that times out."""
    world.lasts_us = 3600 * SECOND_US
    tags = {"at": str(where.number)}
    uids = {name: scenes.put(world, name, "@manually", tags=tags) for name in ("ends", "fails", "is killed")}
    return uids | {"times out": scenes.put(world, "times out", "@manually", tags=tags, timeout_us=SECOND_US)}


def run_and_end(world: Cluster, where: Host, uids: dict[str, int]) -> None:
    """Run each job, and end it in the way that its name says."""
    runs = {name: scenes.run_now(world, name) for name in uids}
    world.run_for(0.05)
    ids = {process.run: id_ for id_, process in where.processes.items()}
    where.launcher.end(ids[runs["ends"]], 0, None)
    where.launcher.end(ids[runs["fails"]], 1, None)
    scenes.ask(world, commands.StopRun(runs["is killed"]))
    world.run_for(2)
    assert not where.processes


def every_ending_scenario() -> None:
    """End a process in each possible way: after its start was reported, without that report, and after it was recorded
    as lost."""
    world = scenes.formed_cluster(71)
    where = scenes.follower(world)
    uids = jobs_of_every_ending(world, where)
    wanted = {"ends": "success", "fails": "failed", "is killed": "killed", "times out": "timeout"}
    run_and_end(world, where, uids)
    assert {name: statuses(world, uid) for name, uid in uids.items()} == {k: {v} for k, v in wanted.items()}

    world.hold = lambda source, to, message: source is where and isinstance(message, messages.StartedReport)
    run_and_end(world, where, uids)
    assert {name: statuses(world, uid) for name, uid in uids.items()} == {k: {v} for k, v in wanted.items()}

    world.hold = lambda source, to, message: source is where and isinstance(message, messages.Result)
    run_and_end(world, where, uids)
    world.split([where])
    world.run_for(130)
    assert all(Status.LOST in statuses(world, uid) for uid in uids.values())
    world.hold = None
    world.heal()
    world.run_for(5)
    assert {name: statuses(world, uid) for name, uid in uids.items()} == {k: {v} for k, v in wanted.items()}
    scenes.at_end(world)


def nothing_starts_scenario(offline_s: float) -> None:
    """Skip runs in three ways: an order arrives too late, the agent is offline at the due time (and returns before or
    after the run is lost), or a pause stops the tick."""
    world = scenes.formed_cluster(72)
    where = scenes.follower(world)
    with scenes.changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 2 * SECOND_US):
        uid = scenes.put(world, "tick", "* * * * * *", tags={"at": str(where.number)}, concurrency="allow")
        world.run_for(5)
        world.hold = lambda source, to, message: to is where and isinstance(message, messages.Run)
        world.run_for(6)
        world.hold = None
        world.release()
        world.run_for(5)
        where.crash()
        world.run_for(offline_s)
        where.start()
        world.run_for(8)
        scenes.ask(world, commands.SetPaused(paused=True))
        world.run_for(5)
        scenes.ask(world, commands.SetPaused(paused=False))
    reasons = {one.reason for one in scenes.runs_of(world, uid)}
    assert {"agent down: a later run makes up for it", "paused"} <= reasons, reasons
    scenes.at_end(world)


def a_crash_between_start_and_pid_scenario() -> None:
    """Crash the agent right after a spawn. The process ends before the agent is back, so it is never seen running."""
    world = scenes.formed_cluster(73)
    where = scenes.follower(world)
    uid = scenes.put(world, "short", "@manually", tags={"at": str(where.number)})
    world.lasts_us = 1000

    def crash(host: Host, effect: effects.Effect) -> bool:
        if host is where and isinstance(effect, effects.StartProcess):
            world.tap = None
            host.performer.do(effect)
            host.crash()
            return True
        return False

    world.tap = crash
    scenes.run_now(world, "short")
    world.run_for(1)
    where.start()
    world.run_for(3)
    assert statuses(world, uid) == {Status.SUCCESS}
    scenes.at_end(world)


def learner_removal_scenario() -> None:
    """Remove one learner by request, and another one by a cluster recovery."""
    world = scenes.formed_cluster(74, 4)
    leader = scenes.led(world)
    voters = leader.agent.ledger.voters
    learner = next(host for host in world.hosts if host.node_id not in voters)
    scenes.ask(world, commands.RemoveMember(learner.name))
    world.run_for(5)
    assert leader.agent.state.member_of(learner.node_id) is None
    world.add().start()
    world.run_for(5)
    assert len(leader.agent.state.members) == 4
    for host in world.hosts:
        if host.is_up:
            host.crash()
    scenes.recover(leader)
    world.run_for(5)
    assert leader.agent.leading
    assert len(leader.agent.state.members) == 1


SCENARIOS: tuple[Callable[[], None], ...] = (
    lambda: elections.run_script("without_the_own_disk"),
    lambda: elections.run_script("stale_vote_is_refused"),
    leadership.test_a_leader_without_a_lease_rejects_writes_at_once,
    orders.test_an_execution_does_not_start_if_its_stop_message_arrives_first,
    absent_agents.test_a_late_result_replaces_the_lost_status,
    membership.test_a_leaving_voter_gives_up_its_vote_and_finishes_its_runs_first,
    disks.test_a_voter_with_a_new_disk_regains_its_name_first_and_its_vote_later,
    disks.test_a_worker_with_a_new_disk_replaces_its_old_identity_at_once,
    member_settings.test_a_voter_that_becomes_a_worker_gives_up_its_vote_first,
    recovery.test_a_cluster_recovery_marks_a_running_job_as_lost_until_its_result_arrives,
    recovery.test_a_worker_joins_the_new_generation_after_a_recovery,
    barriers.test_a_run_starts_on_time_although_its_start_barrier_broke,
    every_ending_scenario,
    lambda: nothing_starts_scenario(3),
    lambda: nothing_starts_scenario(20),
    a_crash_between_start_and_pid_scenario,
    learner_removal_scenario,
    lambda: monitors.ping(monitors.monitored()[0]),
)


@pytest.mark.slow
def test_observed_state_transitions_match_the_documented_tables() -> None:
    """The code has tables of the allowed state changes, such as those of a run's status. Every change in the scenarios
    must be in its table. Every listed change must occur in a scenario, unless `NEVER` explains why it does not."""
    with watched() as found:
        for scenario in SCENARIOS:
            scenario()
    tables: dict[str, Collection[Change]] = {
        "role": ROLE_CHANGES,
        "seen": SEEN_CHANGES,
        "status": STATUS_CHANGES,
        "standing": STANDING_CHANGES,
    }
    for name, table in tables.items():
        listed = set(table)
        unlisted, unseen = found.seen[name] - listed, listed - found.seen[name]
        assert not unlisted, f"{name}: not in its table: {unlisted}"
        assert unseen == set(NEVER.get(name, {})), f"{name}: listed, and never seen"
