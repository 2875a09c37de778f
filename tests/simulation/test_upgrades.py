"""Upgrades: agents of protocol n and n + 1 in one cluster (fault 48). Each is a short story."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.domain.commands import JobResponse, PutJob, PutResource, SetPaused
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Resource
from meshcron.domain.pauses import Paused
from meshcron.errors import Conflict, NewerProtocol
from meshcron.formats import entries
from meshcron.formats.entries import JobPut
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema, protocol_of
from meshcron.formats.rows import Loaded
from tests.next_build import NEXT, TOO_OLD, NextAgent
from tests.simulation.builds import Older, install
from tests.simulation.cluster import SHORT, Cluster, Host
from tests.simulation.scenes import ask, at_end, follower, grown, led, put, voters_are

FAIL_OVER_US = 1_500_000
WHOLE_US = 4 * SECOND_US
"""How long after a restart without a word the cluster is whole again. Until then its ticks on that agent wait."""

NEWS = {"protocol", "remark", "signed"}
"""What only an agent of the next build writes, in the catalog's scalars."""


def news_on(host: Host) -> set[str]:
    """What of it has come to its disk."""
    meta = host.disk.load().meta
    return NEWS & meta.keys() - ({"protocol"} if protocol_of(meta) < NEXT.protocol else set())


def bodies_on(host: Host) -> bytes:
    """All entries on its disk."""
    return b"\n".join(row.body for row in host.disk.log.values())


def upgraded(world: Cluster, *hosts: Host) -> None:
    """One after the other, the cluster whole again in between."""
    for host in hosts:
        install(host, NextAgent)
        world.run_for(WHOLE_US // SECOND_US)


def anything_new(world: Cluster) -> bool:
    """Whether anything of the new protocol lies on any disk."""
    words = (entries.encode(entries.ProtocolVersion(NEXT.protocol)), b'"remark"', b'"signed"')
    return any(news_on(host) or any(word in bodies_on(host) for word in words) for host in world.hosts)


@pytest.mark.slow
def test_nothing_new_is_written_until_the_last_is_upgraded() -> None:
    """One old and two new agents: the log holds what the old one knows, whoever leads. With the last upgrade the
    cluster moves on by itself, and all hold the same."""
    world = grown(1)
    put(world, "tick")
    last = follower(world)
    upgraded(world, *(host for host in world.hosts if host is not last))
    for _ in range(2):
        led(world).crash()  # both of the new ones get to lead, or the old one does
        world.run_for(3)
        for host in world.hosts:
            if not host.is_up:
                host.start()
        world.run_for(4)
        assert not anything_new(world)
        assert {host.agent.protocol for host in world.hosts} == {PROTOCOL_SCHEMA.protocol}
    upgraded(world, last)
    assert [news_on(host) for host in world.hosts] == [NEWS] * 3
    assert {host.agent.protocol for host in world.hosts} == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_a_rolling_upgrade_misses_no_tick() -> None:
    """A job each second on all agents: each restart costs its own agent a moment, and nobody else anything."""
    world = grown(2)
    put(world, "tick", concurrency="allow")
    world.run_for(5)
    for host in world.hosts:
        before = world.late_us.keys() | set()
        upgraded(world, host)
        started = {one: late for one, late in world.late_us.items() if one not in before}
        own = started.keys() & host.disk.tables["seen"].keys()
        assert max(late for one, late in started.items() if one not in own) < FAIL_OVER_US
        assert max(started.values()) < WHOLE_US
    world.run_for(3)
    assert [news_on(host) for host in world.hosts] == [NEWS] * 3
    at_end(world)


@pytest.mark.slow
def test_before_the_last_is_upgraded_all_may_go_back() -> None:
    """An upgrade given up half way: the old build reads all that the new one wrote."""
    world = grown(3)
    put(world, "tick", concurrency="allow")
    upgraded(world, *world.hosts[:2])
    for host in world.hosts[:2]:
        install(host, Agent)
        world.run_for(4)
    assert not anything_new(world)
    voters_are(world, 3)
    at_end(world)


@pytest.mark.slow
def test_after_it_an_old_build_does_not_start() -> None:
    """Back by one, when all have moved on: it refuses its disk, in one line that names the remedy, and changes nothing
    of it. The others go on, and so does it once it is upgraded again."""
    world = grown(4)
    put(world, "tick", concurrency="allow")
    upgraded(world, *world.hosts)
    back = follower(world)
    back.crash()
    back.build = Agent
    before = back.disk.load()
    with pytest.raises(NewerProtocol, match=f"{TOO_OLD}: upgrade meshcron on this machine"):
        back.start()
    assert back.disk.load() == before
    world.run_for(5)
    assert led(world).agent.state.applied[0] > int(before.meta["applied"].split()[0])
    install(back, NextAgent)
    at_end(world)


class Boaster(Agent):
    """An old build that was announced as a new one: set back in the moment between its word and the leader's entry."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        super().__init__(settings, loaded)
        honest = self.known.profile
        self.known.profile = lambda: replace(honest(), protocol=NEXT.protocol)


class Claimant(Agent):
    """A build that takes the new protocol for its own and does not know its entries."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        super().__init__(replace(settings, protocol_schema=replace(PROTOCOL_SCHEMA, protocol=NEXT.protocol)), loaded)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "says"),
    [
        (Boaster, f"{TOO_OLD}: upgrade meshcron"),
        (Claimant, "the log holds an entry that this agent cannot read .*'remark'.*: upgrade meshcron"),
    ],
)
def test_an_agent_that_meets_what_it_does_not_know_stops(build: type[Agent], says: str) -> None:
    """In one line, and with nothing of it on its disk: skipped, the entry would make its state another one than
    everybody else's. The others go on without it, and with it once it is upgraded."""
    world = grown(5)
    put(world, "tick", concurrency="allow")
    odd = follower(world)
    upgraded(world, *(host for host in world.hosts if host is not odd))
    odd.crash()
    world.run_for(3)  # so that one of the others leads
    world.halts = {}
    odd.build = build
    odd.start()
    world.run_for(5)
    assert set(world.halts) == {odd.name}
    assert re.match(says, world.halts[odd.name])
    assert b'"remark"' not in bodies_on(odd)
    assert "remark" not in news_on(odd)
    world.halts = None
    install(odd, NextAgent)
    world.run_for(5)
    assert [news_on(host) for host in world.hosts] == [NEWS] * 3
    at_end(world)


def test_an_agent_that_holds_no_log_stops_too() -> None:
    """A worker away during the upgrade: the cluster does not wait for it, and it learns from gate or leader that it has
    to be upgraded."""
    world = grown(6)
    worker = world.add({"role": "worker"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    worker.crash()
    upgraded(world, *world.hosts[:3])
    assert {host.agent.protocol for host in world.hosts[:3]} == {NEXT.protocol}
    world.halts = {}
    worker.start()
    world.run_for(5)
    assert "upgrade meshcron" in world.halts.get(worker.name, "") or world.alarms["refused"]
    world.halts = None
    install(worker, NextAgent)
    world.run_for(5)
    assert led(world).agent.ring.is_heard(worker.node_id, led(world).now().boot_us)


def test_a_newcomer_of_an_old_build_is_refused_at_the_gate() -> None:
    """It says so to its operator and is no member; upgraded it joins."""
    world = grown(7)
    upgraded(world, *world.hosts)
    newcomer = world.add()
    newcomer.start()
    world.run_for(10)
    assert world.alarms["refused"] == 1
    assert newcomer.is_up
    assert newcomer.agent.cluster == ""
    assert led(world).agent.state.member_of(newcomer.node_id) is None
    install(newcomer, NextAgent)
    assert world.run_until(lambda: newcomer.agent.cluster == led(world).agent.cluster, 10)


@pytest.mark.slow
def test_a_voter_that_is_away_is_waited_for() -> None:
    """It has not announced anything since: it may come back as it went."""
    world = grown(8)
    put(world, "tick", concurrency="allow")
    away = follower(world)
    away.crash()
    upgraded(world, *(host for host in world.hosts if host is not away))
    world.run_for(20)
    assert not anything_new(world), "the cluster moves on without a voter"
    away.start()
    world.run_for(5)
    assert away.is_up
    assert not anything_new(world)
    upgraded(world, away)
    assert [news_on(host) for host in world.hosts] == [NEWS] * 3
    at_end(world)


class Newer(Agent):
    """A build of the second protocol, for which the owner of a job is news."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        newer = ProtocolSchema(FIRST + 1, entries.decode, fields={Job: {"owner": FIRST + 1}})
        super().__init__(replace(settings, protocol_schema=newer), loaded)


def test_the_log_takes_nothing_that_the_cluster_does_not_speak() -> None:
    """Also where the leader forgets to ask whether all members know the new kind."""
    world = grown(13, hosts=1)
    host = led(world)
    install(host, Newer)
    world.run_for(4)
    turn = Turn(host.now())
    job = JobPut(
        job=Job(name="a", schedule="@daily", owner="web"),
        seen_revision=0,
        seen_cursor_wall_us=0,
        wall_us=1,
        cursor_wall_us=1,
        next_wall_us=2,
    )
    try:
        host.agent.ledger.propose(job, turn)
    except Conflict as refused:
        assert refused.field == "protocol"
    else:
        raise AssertionError("a later entry stands in the log")


@pytest.mark.slow
def test_an_old_agent_is_named_by_the_request_that_needs_a_new_one() -> None:
    """Two new agents and an old one. A job with a new field is refused, all else works. Once the old agent is upgraded,
    the same request is taken, and the protocol rises with it."""
    world = grown(11)
    old = follower(world)
    for host in world.hosts:
        install(host, Older if host is old else Newer)
        world.run_for(4)
    for _ in range(3):
        if led(world) is not old:
            break
        old.crash()
        world.run_for(3)
        old.start()
        world.run_for(3)
    job = Job(name="backup", schedule="@daily", command="true", owner="web")
    refused = ask(world, PutJob(job))
    assert isinstance(refused, Conflict)
    assert f"newer version of meshcron on {old.name}" in str(refused)
    put(world, "tick")
    install(old, Newer)
    world.run_for(4)
    assert {host.agent.protocol for host in world.hosts} == {FIRST}
    assert isinstance(ask(world, PutJob(job)), JobResponse)
    world.run_for(2)
    assert {host.agent.protocol for host in world.hosts} == {FIRST + 1}
    at_end(world)


@pytest.mark.slow
def test_a_machine_that_is_off_is_not_called_old() -> None:
    """All agents are new, and one of them is down. Nobody knows with which version it will start."""
    world = grown(14)
    for host in world.hosts:
        install(host, Newer)
        world.run_for(4)
    off = follower(world)
    off.crash()
    world.run_for(5)
    job = Job(name="backup", schedule="@daily", command="true", owner="web")
    refused = ask(world, PutJob(job))
    assert isinstance(refused, Conflict)
    assert f"{off.name} cannot be reached (start {off.name}, or " in str(refused)
    off.start()
    world.run_for(4)
    assert isinstance(ask(world, PutJob(job)), JobResponse)
    at_end(world)


@pytest.mark.slow
def test_an_old_agent_joins_a_cluster_of_new_ones() -> None:
    """While no job uses what only new agents know."""
    world = Cluster(12)
    for build in (Newer, Newer, Older):
        world.add({})
        world.hosts[-1].build = build
    for host in world.hosts:
        host.start()
        world.run_for(15)
    voters_are(world, 3)
    put(world, "tick")
    at_end(world)


def soon(seed: int, *builds: type[Agent]) -> Cluster:
    """A cluster of these builds, which agree after five seconds, not after ten minutes."""
    world = Cluster(seed, replace(SHORT, agreed_us=5 * SECOND_US))
    for build in builds:
        world.add({})
        world.hosts[-1].build = build
        world.hosts[-1].start()
    voters_are(world, 3)
    return world


def protocols(world: Cluster) -> set[int]:
    return {host.agent.protocol for host in world.hosts if host.is_up}


@pytest.mark.parametrize("is_online", [True, False])
@pytest.mark.parametrize("on_etcd", [False, True])
def test_a_new_cluster_adopts_the_newest_protocol_with_its_first_job(on_etcd: bool, is_online: bool) -> None:
    """Until then an agent of the last release can join. A worker that is stopped counts with its last version."""
    world = Cluster(15, replace(SHORT, agreed_us=5 * SECOND_US), on_etcd=on_etcd)
    server, worker = world.add({}), world.add({}, can_vote=False)
    for host in world.hosts:
        host.start()
    world.run_for(20)
    assert protocols(world) == {4 if on_etcd else FIRST}
    if not is_online:
        worker.crash()
        install(server, Agent)
        led(world, 20)
        world.run_for(1)
    put(world, "tick")
    assert server.agent.protocol == PROTOCOL_SCHEMA.unasked
    at_end(world)


def test_a_member_that_has_just_joined_delays_the_protocol_only_until_its_first_heartbeat() -> None:
    world = grown(15, hosts=1)
    leader, worker = world.hosts[0], world.add({}, can_vote=False)
    worker.start()
    assert world.run_until(lambda: leader.agent.state.member_of(worker.node_id) is not None, 20)
    assert leader.agent.ring.beat_of(worker.node_id) is None
    put(world, "tick")
    world.run_for(3)
    assert protocols(world) == {PROTOCOL_SCHEMA.unasked}


def test_members_that_are_never_online_together_raise_the_protocol() -> None:
    """Two workers take turns, each for less than the trial at a time. The leader restarts in between."""
    world = Cluster(15, replace(SHORT, agreed_us=20 * SECOND_US))
    server, nas, laptop = world.add({}), world.add({}, can_vote=False), world.add({}, can_vote=False)
    for host in world.hosts:
        host.build = Previous
        host.start()
    voters_are(world, 1)
    world.run_for(2)
    put(world, "tick")
    for host in (nas, laptop):
        host.crash()
        host.build = Agent
    for host in (nas, laptop, nas, laptop):
        assert protocols(world) == {3}
        install(server, Agent)
        world.run_for(20)
        host.start()
        world.run_for(15)
        host.crash()
    assert protocols(world) == {PROTOCOL_SCHEMA.unasked}
    at_end(world)


@pytest.mark.slow
@pytest.mark.parametrize("is_heard", [True, False])
def test_a_cluster_with_an_older_agent_is_left_alone(is_heard: bool) -> None:
    """One member is of the first release, and works or is switched off. It could not come back to a raised cluster.
    Once it is upgraded, the protocol rises."""
    world = soon(16, Agent, Agent, Older)
    old = world.hosts[2]
    put(world, "tick")
    if not is_heard:
        old.crash()
    world.run_for(60)
    assert {host.agent.protocol for host in world.hosts if host.is_up} == {FIRST}
    if is_heard:
        old.crash()
    old.build = Agent
    old.start()
    world.run_for(15)
    assert {host.agent.protocol for host in world.hosts} == {PROTOCOL_SCHEMA.unasked}
    at_end(world)


class Previous(Agent):
    """A build of protocol 3, like the release 8034c91."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        super().__init__(replace(settings, protocol_schema=replace(PROTOCOL_SCHEMA, protocol=3, unasked=3)), loaded)


@pytest.mark.slow
def test_a_mixed_cluster_rises_to_the_highest_common_protocol() -> None:
    """A current agent leads, and one member only speaks protocol 3. The cluster must not stay at protocol 1."""
    world = soon(15, Previous, Agent, Agent)
    old = world.hosts[0]
    assert led(world) is not old
    put(world, "tick")
    world.run_for(15)
    assert {host.agent.protocol for host in world.hosts} == {3}
    install(old, Agent)
    world.run_for(4)
    assert {host.agent.protocol for host in world.hosts} == {3}, "no time is left to undo the upgrade"
    world.run_for(10)
    assert {host.agent.protocol for host in world.hosts} == {PROTOCOL_SCHEMA.unasked}
    at_end(world)


@pytest.mark.parametrize(("build", "is_up"), [(Agent, True), (Previous, True), (Previous, False)])
def test_a_pause_locks_no_older_agent_out(build: type[Agent], is_up: bool) -> None:
    """The fourth member does not vote. The pause always works, and allows new jobs only if that member can store it."""
    world = soon(15, Agent, Agent, Agent)
    fourth = world.add(can_vote=False)
    fourth.build = build
    fourth.start()
    world.run_for(2)
    if not is_up:
        fourth.crash()
        world.run_for(60)
    assert ask(world, SetPaused(True, by="anna", allow_new_jobs=True)) is True
    state = led(world).agent.state
    assert len(state.members) == 4
    assert (state.protocol >= 4) is (build is Agent)
    assert state.paused_parts.get("", Paused()).allow_new_jobs is (build is Agent)


@pytest.mark.parametrize(
    ("build", "is_online", "protocol"), [(Agent, True, 4), (Previous, True, 3), (Previous, False, 3)]
)
def test_storing_a_receiver_locks_out_no_worker(build: type[Agent], is_online: bool, protocol: int) -> None:
    """It raises the cluster to protocol 4 at once, but only if every member is known to speak it."""
    world = grown(18, hosts=1)
    worker = world.add({}, can_vote=False)
    worker.build = build
    worker.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is not None, 20)
    if not is_online:
        worker.crash()
    world.run_for(3)
    receiver = Resource("receiver", "ops", '{"kind": "mail", "to": "ops@example.org"}')
    assert isinstance(ask(world, PutResource(receiver)), Resource)
    assert led(world).agent.protocol == protocol


@pytest.mark.slow
def test_a_machine_that_is_off_is_waited_for() -> None:
    """It had the old version when it was last online, and could not return to a raised cluster."""
    world = soon(17, Previous, Previous, Previous)
    put(world, "tick")
    off = follower(world)
    off.crash()
    for host in world.hosts:
        if host is not off:
            install(host, Agent)
    world.run_for(60)
    assert protocols(world) == {3}
    off.build = Agent
    off.start()
    world.run_for(15)
    assert protocols(world) == {PROTOCOL_SCHEMA.unasked}
    at_end(world)
