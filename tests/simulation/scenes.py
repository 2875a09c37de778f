"""What the scenarios share: a cluster at rest, requests to it, and the checks at the end."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, History, Job, Member, Resource, Status
from meshcron.domain.notices import MACHINE_EVENTS, Receiver
from meshcron.formats.protocol import UNASKED
from meshcron.formats.rows import SeenRow
from meshcron.runtime.status import AgentInfo, AgentStatus
from tests.simulation.cluster import Cluster, Host, unlike
from tests.simulation.invariants import check_recorded, check_rosters
from tests.simulation.world import unaccounted_ticks

START_BY_S = 125.0
"""Longer than an order may be accepted: then what is armed at a machine that is gone is over."""

SETTLED_S = 8.0
"""So long after the last fault everything older is decided."""

FAIL_OVER_US = 1_500_000
"""A voter that must find out by itself that its leader is gone, and win: timer, pre-vote, vote, first entry."""

STOPPED_SECONDS = 1.3
"""The goal, from the instant at which a leader is stopped: no connection closes, so nobody has evidence."""


def grown(seed: int, hosts: int = 3, *, on_etcd: bool = False, unasked: int = UNASKED, **more: Any) -> Cluster:
    """A cluster at rest: as many voters as there should be. Host n has the tag at=n."""
    world = Cluster(seed, on_etcd=on_etcd, unasked=unasked)
    for at in range(hosts):
        world.add({"role": "web", "at": str(at)}, **more)
    for host in world.hosts:
        host.start()
    voters_are(world, next(size for size in (5, 3, 1) if size <= hosts))
    return world


def voters_are(world: Cluster, count: int, seconds: float = 40) -> None:
    """So many vote, and so many members are there as machines run."""

    def ready() -> bool:
        leader = world.leader()
        return leader is not None and len(leader.agent.ledger.voters) == count and _all_members(world, leader)

    assert world.run_until(ready, seconds), f"not {count} voters:\n{world.describe()}"


def _all_members(world: Cluster, leader: Host) -> bool:
    members = {member.node_id for member in leader.agent.state.members.values()}
    return all(host.node_id in members for host in world.hosts if host.is_up)


def led(world: Cluster, seconds: float = 5) -> Host:
    """Who leads, at last."""
    assert world.run_until(lambda: world.leader() is not None, seconds), f"18: no leader\n{world.describe()}"
    leader = world.leader()
    assert leader is not None
    return leader


def member_of(host: Host, node_id: str) -> Member:
    """What an agent knows of a member."""
    member = host.agent.state.member_of(node_id)
    assert member is not None, f"{node_id} is no member"
    return member


def follower(world: Cluster, at: int = 0) -> Host:
    """One that does not lead."""
    return [host for host in world.hosts if host is not led(world)][at]


def ask(world: Cluster, command: commands.Command) -> object:
    """A write, and its answer."""
    call = world.ask(command)
    assert world.run_until(lambda: call in world.answers, 5), "no answer to a write"
    return world.answers[call]


def put(world: Cluster, name: str, schedule: str = "* * * * * *", **more: object) -> int:
    """A job with an unlimited history. Returns its uid."""
    job = Job(name=name, schedule=schedule, command="true", **more)  # type: ignore[arg-type]
    answer = ask(world, commands.PutJob(msgspec.structs.replace(job, history=History(runs=100_000))))
    assert isinstance(answer, commands.JobResponse), answer
    return answer.view.uid


def run_now(world: Cluster, name: str) -> str:
    """A manual run. Returns its id."""
    answer = ask(world, commands.RunJob(name))
    assert isinstance(answer, commands.JobResponse), answer
    return answer.run_id


def runs_of(world: Cluster, uid: int) -> list[Execution]:
    """Every record of a job, oldest first."""
    found = [one for one in led(world).disk.executions.values() if one.uid == uid]
    return sorted(found, key=lambda one: (one.scheduled_wall_us, one.id))


def at_end(world: Cluster, *, restart: bool = True) -> None:
    """Quiet returns: nothing is missing, nothing doubled, nothing open for ever, and all hold the same."""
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
            assert theirs.applied[0] >= state.applied[0] - 5, f"{host.name} lags\n{world.describe()}"
            if theirs.applied == state.applied:
                other = unlike(theirs, state)
                assert not other, f"5: {other} of {host.name} differ"
    check_recorded(leader.disk, world.pruned)
    world.local.check_healed(leader)


def once(found: Callable[[], None]) -> Callable[[], None]:
    """Do it the first time only."""
    done: list[bool] = []

    def act() -> None:
        if not done:
            done.append(True)
            found()

    return act


@contextmanager
def changed(target: str, value: object) -> Iterator[None]:
    """A number of the protocol made small, so that a story is short."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(target, value)
        yield


def armed_at(host: Host) -> set[str]:
    """What its disk says it has accepted and not started."""
    rows = host.disk.tables["seen"].values()
    return {row.execution_id for row in rows if isinstance(row, SeenRow) and row.state == "accepted"}


def obey_in_a_higher_term(world: Cluster, worker: Host) -> None:
    """The worker has orders of a leader of the third term or a later one."""
    for _ in range(3):
        old = led(world)
        old.crash()
        world.run_for(3)
        old.start()
        world.run_for(3)
    put(world, "tick", tags={"role": "worker"}, concurrency="allow")
    world.run_for(4)
    assert worker.agent.runner.fencing.fence.term > 2


def single_steps(world: Cluster) -> list[frozenset[str]]:
    """Every roster in the leader's log, checked."""
    return check_rosters(led(world))


def standing(host: Host) -> AgentStatus:
    """What an agent says of itself."""
    facts = AgentInfo(
        node_id=host.node_id, name=host.name, fingerprint="", slots=8, machine={}, started_wall_us=0, warnings=()
    )
    return AgentStatus(host.agent, facts, host.now)


def works(world: Cluster, uid: int) -> None:
    """The ticks before the ones that are armed were run."""
    assert [one.status for one in runs_of(world, uid)[-8:-5]] == [Status.SUCCESS] * 3


def recover(host: Host) -> None:
    """An operator stops the survivor, has its directory recovered, and starts it."""
    if host.is_up:
        host.crash()
    host.recovers = True
    host.start()


OPS = Receiver(kind="webhook", to="http://localhost/", on=MACHINE_EVENTS)


def add_receiver(world: Cluster, name: str, receiver: Receiver) -> None:
    resource = Resource("receiver", name, msgspec.json.encode(receiver).decode())
    assert isinstance(ask(world, commands.PutResource(resource)), Resource)
