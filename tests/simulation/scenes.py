"""Helpers for the simulated scenarios: they build a cluster, send it requests, and run the final checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.event_types import MACHINE_EVENTS
from meshcron.domain.model import Execution, History, Job, Member, Resource, Status
from meshcron.domain.notices import Receiver
from meshcron.formats.rows import SeenRow
from meshcron.runtime.status import AgentInfo, AgentStatus
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.invariants import check_recorded, check_rosters
from tests.simulation.log_checks import differing_fields
from tests.simulation.world import unaccounted_ticks

START_BY_S = 125.0
"""A wait that outlasts an order's validity, so that runs armed on a lost machine have ended."""

SETTLED_S = 8.0
"""The time after the last fault by which all earlier ticks are decided."""

FAIL_OVER_US = 1_500_000
"""The time for a voter to detect a lost leader by timeout and take over: timer, pre-vote, vote and first entry."""

STOPPED_SECONDS = 1.3
"""The fail-over target when the leader is frozen. No connection closes, so the voters must wait for a timeout."""


def formed_cluster(seed: int, hosts: int = 3, *, on_etcd: bool = False, **more: Any) -> Cluster:
    """Return an idle cluster that has its full number of voters. Host n has the tag at=n."""
    world = Cluster(seed, on_etcd=on_etcd)
    for at in range(hosts):
        world.add({"role": "web", "at": str(at)}, **more)
    for host in world.hosts:
        host.start()
    voters_are(world, next(size for size in (5, 3, 1) if size <= hosts))
    return world


def voters_are(world: Cluster, count: int, seconds: float = 40) -> None:
    """Wait until the cluster has `count` voters, and every running agent is a member."""

    def ready() -> bool:
        leader = world.leader()
        return leader is not None and len(leader.agent.ledger.voters) == count and _all_members(world, leader)

    assert world.run_until(ready, seconds), f"not {count} voters:\n{world.describe()}"


def _all_members(world: Cluster, leader: Host) -> bool:
    members = {member.node_id for member in leader.agent.state.members.values()}
    return all(host.node_id in members for host in world.hosts if host.is_up)


def led(world: Cluster, seconds: float = 5) -> Host:
    """Wait until the cluster has a leader, and return its host."""
    assert world.run_until(lambda: world.leader() is not None, seconds), f"18: no leader\n{world.describe()}"
    leader = world.leader()
    assert leader is not None
    return leader


def member_of(host: Host, node_id: str) -> Member:
    """Return a member's record in the state of the host's agent."""
    member = host.agent.state.member_of(node_id)
    assert member is not None, f"{node_id} is no member"
    return member


def follower(world: Cluster, at: int = 0) -> Host:
    """Return a host that is not the leader."""
    return [host for host in world.hosts if host is not led(world)][at]


def ask(world: Cluster, command: commands.Command) -> object:
    """Send a write to the leader, and wait for its response."""
    call = world.ask(command)
    assert world.run_until(lambda: call in world.answers, 5), "no answer to a write"
    return world.answers[call]


def put(world: Cluster, name: str, schedule: str = "* * * * * *", **more: object) -> int:
    """Add a job with a practically unlimited history. Returns its uid."""
    job = Job(name=name, schedule=schedule, command="true", **more)  # type: ignore[arg-type]
    response = ask(world, commands.PutJob(msgspec.structs.replace(job, history=History(runs=100_000))))
    assert isinstance(response, commands.JobResponse), response
    return response.view.uid


def run_now(world: Cluster, name: str) -> str:
    """Start a manual run, and return its id."""
    response = ask(world, commands.RunJob(name))
    assert isinstance(response, commands.JobResponse), response
    return response.run_id


def runs_of(world: Cluster, uid: int) -> list[Execution]:
    """Every record of a job, oldest first."""
    found = [one for one in led(world).disk.executions.values() if one.uid == uid]
    return sorted(found, key=lambda one: (one.scheduled_wall_us, one.id))


def at_end(world: Cluster, *, restart: bool = True) -> None:
    """Repair all faults, and check that each tick has one record, no execution stays open, and all replicas agree."""
    world.heal()
    world.hold = world.tap = None
    for host in world.hosts:
        if not host.is_up and restart:
            host.start()
    world.run_for(SETTLED_S + 4)
    leader = led(world)
    settled_us = leader.agent.clock.wall_us(leader.now()) - int(SETTLED_S * SECOND_US)
    state = leader.agent.state
    for uid, job in state.jobs.items():
        if state.epoch == 0 and uid not in world.local.uids:
            wrong = unaccounted_ticks(leader.disk, uid, settled_us)
            assert not wrong, f"P2: job {job.job.name} has ticks without exactly one record: {wrong[:5]}"
    for execution in leader.disk.executions.values():
        old = execution.scheduled_wall_us < settled_us and not execution.status.final
        where = world.by_node(execution.node_id)
        assert not old or (where is not None and execution.id in where.processes), f"11: {execution} is open for ever"
    for host in world.hosts:
        if host.is_up and host.agent.is_replica and host.agent.cluster == leader.agent.cluster:
            theirs = host.agent.state
            assert theirs.applied.index >= state.applied.index - 5, f"{host.name} lags\n{world.describe()}"
            if theirs.applied == state.applied:
                other = differing_fields(theirs, state)
                assert not other, f"5: {other} of {host.name} differ"
    check_recorded(leader.disk, world.execution_checks.pruned)
    world.local.check_healed(leader)


def once(found: Callable[[], None]) -> Callable[[], None]:
    """Wrap an action so that only the first call performs it."""
    done: list[bool] = []

    def act() -> None:
        if not done:
            done.append(True)
            found()

    return act


@contextmanager
def changed(target: str, value: object) -> Iterator[None]:
    """Patch a constant or function temporarily, usually to shorten a timeout for a scenario."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(target, value)
        yield


def armed_at(host: Host) -> set[str]:
    """Return the ids of the executions that the host's disk records as accepted but not started."""
    rows = host.disk.tables["seen"].values()
    return {row.execution_id for row in rows if isinstance(row, SeenRow) and row.state == "accepted"}


def obey_in_a_higher_term(world: Cluster, worker: Host) -> None:
    """Force three elections and run a job, so that the worker has accepted orders of term 3 or later."""
    for _ in range(3):
        old = led(world)
        old.crash()
        world.run_for(3)
        old.start()
        world.run_for(3)
    put(world, "tick", tags={"role": "worker"}, concurrency="allow")
    world.run_for(4)
    assert worker.agent.runner.fencing.fence.term > 2


def checked_rosters(world: Cluster) -> list[frozenset[str]]:
    """Return every voter set in the leader's log, and check that each differs from the previous by one voter."""
    return check_rosters(led(world))


def standing(host: Host) -> AgentStatus:
    """Return the status that the host's agent reports about itself and the cluster."""
    facts = AgentInfo(node_id=host.node_id, name=host.name, fingerprint="", slots=8, started_wall_us=0, warnings=())
    return AgentStatus(host.agent, facts, host.now)


def works(world: Cluster, uid: int) -> None:
    """Assert that three recent runs of a job, from before those that are armed, have succeeded."""
    assert [one.status for one in runs_of(world, uid)[-8:-5]] == [Status.SUCCESS] * 3


def recover(host: Host) -> None:
    """Stop the surviving agent, recover its data directory as `meshcron recover` does, and start it."""
    if host.is_up:
        host.crash()
    host.recovers = True
    host.start()


OPS = Receiver(kind="webhook", to="http://localhost/", on=MACHINE_EVENTS)


def add_receiver(world: Cluster, name: str, receiver: Receiver) -> None:
    resource = Resource("receiver", name, msgspec.json.encode(receiver).decode())
    assert isinstance(ask(world, commands.PutResource(resource)), Resource)
