"""Rolling upgrades: this build and the next one in one cluster (fault 48). A new cluster starts at OLDEST."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.runner import runner
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.domain.commands import JobResponse, PutJob
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.errors import Conflict, NewerProtocol
from meshcron.formats import entries
from meshcron.formats.entries import JobPut
from meshcron.formats.protocol import OLDEST, PROTOCOL, protocol_of
from meshcron.formats.rows import Loaded
from tests.next_build import NEXT, TOO_OLD, NextAgent
from tests.simulation.builds import Newer, install, release
from tests.simulation.cluster import SHORT, Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import ask, at_end, follower, formed_cluster, led, put, run_now, voters_are

FAIL_OVER_US = 1_500_000
REJOIN_US = 4 * SECOND_US
"""The time after an abrupt restart until the agent is back in the cluster. Its ticks wait until then."""

NEW_KEYS = {"protocol", "remark", "signed"}
"""The keys in the catalog's metadata that only the next build writes."""


def new_keys_on(host: Host) -> set[str]:
    """Return the keys of NEW_KEYS that are on the host's disk."""
    meta = host.disk.load().meta
    return NEW_KEYS & meta.keys() - ({"protocol"} if protocol_of(meta) < NEXT.protocol else set())


def bodies_on(host: Host) -> bytes:
    """All entries on its disk."""
    return b"\n".join(row.body for row in host.disk.log.values())


def upgrade(world: Cluster, *hosts: Host) -> None:
    """Upgrade the hosts one at a time, and wait for each to rejoin."""
    for host in hosts:
        install(host, NextAgent)
        world.run_for(REJOIN_US // SECOND_US)


def anything_new(world: Cluster) -> bool:
    """Whether any disk has data of the new protocol."""
    markers = (entries.encode(entries.ProtocolVersion(NEXT.protocol)), b'"remark"', b'"signed"')
    return any(new_keys_on(host) or any(word in bodies_on(host) for word in markers) for host in world.hosts)


@pytest.mark.slow
def test_the_new_protocol_is_not_used_until_the_last_agent_is_upgraded() -> None:
    """With one old and two new agents, the log has only entries that the old one can read, whichever agent leads. After
    the last upgrade, the cluster raises its protocol automatically."""
    world = formed_cluster(1)
    put(world, "tick")
    last = follower(world)
    upgrade(world, *(host for host in world.hosts if host is not last))
    for _ in range(2):
        led(world).crash()  # both of the new ones get to lead, or the old one does
        world.run_for(3)
        for host in world.hosts:
            if not host.is_up:
                host.start()
        world.run_for(4)
        assert not anything_new(world)
        assert {host.agent.protocol for host in world.hosts} == {PROTOCOL}
    upgrade(world, last)
    assert [new_keys_on(host) for host in world.hosts] == [NEW_KEYS] * 3
    assert {host.agent.protocol for host in world.hosts} == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_a_rolling_upgrade_misses_no_tick() -> None:
    """A job runs every second on all machines, while the agents are upgraded one by one. A restart may delay runs by a
    few seconds, but no run is missed."""
    world = formed_cluster(2)
    put(world, "tick", concurrency="allow")
    world.run_for(5)
    # Runs on the other agents are delayed by at most a failover.
    for host in world.hosts:
        before = world.late_us.keys() | set()
        upgrade(world, host)
        started = {one: late for one, late in world.late_us.items() if one not in before}
        own = started.keys() & host.disk.tables["seen"].keys()
        assert max(late for one, late in started.items() if one not in own) < FAIL_OVER_US
        assert max(started.values()) < REJOIN_US
    world.run_for(3)
    assert [new_keys_on(host) for host in world.hosts] == [NEW_KEYS] * 3
    at_end(world)


@pytest.mark.slow
def test_a_partial_upgrade_can_be_rolled_back() -> None:
    """Two of three agents are upgraded and then downgraded. The old build can read all that the new one wrote."""
    world = formed_cluster(3)
    put(world, "tick", concurrency="allow")
    upgrade(world, *world.hosts[:2])
    for host in world.hosts[:2]:
        install(host, Agent)
        world.run_for(4)
    assert not anything_new(world)
    voters_are(world, 3)
    at_end(world)


@pytest.mark.slow
def test_an_old_build_refuses_to_start_after_the_protocol_was_raised() -> None:
    """The downgraded agent refuses its data with an error that names the remedy, and leaves the data unchanged. The
    others keep working, and the agent rejoins once it is upgraded again."""
    world = formed_cluster(4)
    put(world, "tick", concurrency="allow")
    upgrade(world, *world.hosts)
    back = follower(world)
    back.crash()
    back.build = Agent
    before = back.disk.load()
    with pytest.raises(NewerProtocol, match=f"{TOO_OLD}: upgrade meshcron on this machine"):
        back.start()
    assert back.disk.load() == before
    world.run_for(5)
    assert led(world).agent.state.applied.index > int(before.meta["applied"].split()[0])
    install(back, NextAgent)
    at_end(world)


class AnnouncesNewProtocol(Agent):
    """An old build that announces the new protocol, as if it were downgraded between its announcement and the leader's
    entry."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        super().__init__(settings, loaded)
        honest = self.known.profile
        self.known.profile = lambda: replace(honest(), protocol=NEXT.protocol)


LacksNewEntries = release(NEXT.protocol)
"""A build that claims to support the new protocol, but does not know its entries."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "error"),
    [
        (AnnouncesNewProtocol, f"{TOO_OLD}: upgrade meshcron"),
        (LacksNewEntries, "the log holds an entry that this agent cannot read .*'remark'.*: upgrade meshcron"),
    ],
)
def test_an_agent_stops_at_a_log_entry_that_it_cannot_read(build: type[Agent], error: str) -> None:
    """The agent stops with a clear error and does not store the entry, because skipping it would make its state
    diverge. The others continue, and the agent rejoins once it is upgraded."""
    world = formed_cluster(5)
    put(world, "tick", concurrency="allow")
    outdated = follower(world)
    upgrade(world, *(host for host in world.hosts if host is not outdated))
    outdated.crash()
    world.run_for(3)  # so that one of the others leads
    world.halts = {}
    outdated.build = build
    outdated.start()
    world.run_for(5)
    assert set(world.halts) == {outdated.name}
    assert re.match(error, world.halts[outdated.name])
    assert b'"remark"' not in bodies_on(outdated)
    assert "remark" not in new_keys_on(outdated)
    world.halts = None
    install(outdated, NextAgent)
    world.run_for(5)
    assert [new_keys_on(host) for host in world.hosts] == [NEW_KEYS] * 3
    at_end(world)


def test_a_new_agent_of_an_old_build_cannot_join_an_upgraded_cluster() -> None:
    """The old agent raises an alarm and does not become a member. It joins once it is upgraded."""
    world = formed_cluster(7)
    upgrade(world, *world.hosts)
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
def test_the_protocol_is_not_raised_while_a_voter_is_offline() -> None:
    """The offline voter has not announced a new version, and may return with the old one."""
    world = formed_cluster(8)
    put(world, "tick", concurrency="allow")
    offline = follower(world)
    offline.crash()
    upgrade(world, *(host for host in world.hosts if host is not offline))
    world.run_for(20)
    assert not anything_new(world), "the cluster moves on without a voter"
    offline.start()
    world.run_for(5)
    assert offline.is_up
    assert not anything_new(world)
    upgrade(world, offline)
    assert [new_keys_on(host) for host in world.hosts] == [NEW_KEYS] * 3
    at_end(world)


def test_the_ledger_rejects_an_entry_that_needs_a_newer_protocol_than_the_cluster_uses() -> None:
    """This is a safety net, in case the leader forgets to check that all members can read the entry."""
    world = formed_cluster(13, hosts=1)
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
def test_a_request_that_needs_a_newer_protocol_names_the_outdated_agent() -> None:
    """With two new agents and an old one, a job with a new field is refused, and other jobs work. Once the old agent is
    upgraded, the same request succeeds and raises the protocol."""
    world = formed_cluster(11)
    put(world, "first", "@manually")
    old = follower(world)
    for host in world.hosts:
        install(host, Agent if host is old else Newer)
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
    assert {host.agent.protocol for host in world.hosts} == {PROTOCOL}
    assert isinstance(ask(world, PutJob(job)), JobResponse)
    world.run_for(2)
    assert {host.agent.protocol for host in world.hosts} == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_an_offline_voter_that_has_reported_the_new_version_does_not_block_a_request() -> None:
    world = formed_cluster(14)
    put(world, "first", "@manually")
    for host in world.hosts:
        install(host, Newer)
        world.run_for(4)
    off = follower(world)
    off.crash()
    world.run_for(5)
    job = Job(name="backup", schedule="@daily", command="true", owner="web")
    assert isinstance(ask(world, PutJob(job)), JobResponse)
    off.start()
    world.run_for(4)
    assert protocols(world) == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_an_old_agent_joins_a_cluster_of_new_ones() -> None:
    """An old agent can join as long as no job uses a feature of the newer protocol."""
    world = Cluster(12)
    for build in (Newer, Newer, Agent):
        world.add({})
        world.hosts[-1].build = build
    for host in world.hosts:
        host.start()
        world.run_for(15)
    voters_are(world, 3)
    put(world, "tick")
    at_end(world)


def cluster_of(seed: int, *builds: type[Agent]) -> Cluster:
    """Return a cluster of these builds that raises its protocol after five seconds instead of ten minutes."""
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
    """A new cluster keeps an old protocol version while it has no jobs, so that older agents can still join. Adding the
    first job raises the version."""
    world = Cluster(15, replace(SHORT, agreed_us=5 * SECOND_US), on_etcd=on_etcd)
    server, worker = world.add({}), world.add({}, can_vote=False)
    for host in world.hosts:
        host.build = Newer
        host.start()
    world.run_for(20)
    assert protocols(world) == {OLDEST}
    # A stopped worker counts with its last known version.
    if not is_online:
        worker.crash()
        install(server, Newer)
        led(world, 20)
        world.run_for(1)
    put(world, "tick")
    assert server.agent.protocol == NEXT.protocol
    at_end(world)


def with_silent_new_member() -> tuple[Cluster, Host, Host]:
    """Return a cluster of the next build, its leader, and a worker that has stopped before its first heartbeat."""
    world = Cluster(15)
    leader = world.add({})
    leader.build = Newer
    leader.start()
    voters_are(world, 1)
    worker = world.add({}, can_vote=False)
    worker.build = Newer
    worker.start()
    assert world.run_until(lambda: leader.agent.state.member_of(worker.node_id) is not None, 20)
    worker.crash()
    return world, leader, worker


def test_a_new_member_counts_with_the_version_in_its_join_request() -> None:
    world, leader, worker = with_silent_new_member()
    put(world, "tick", owner="web")
    assert leader.agent.ring.beat_of(worker.node_id) is None
    assert protocols(world) == {NEXT.protocol}


def test_the_protocol_version_is_raised_once_a_new_member_has_sent_its_first_heartbeat() -> None:
    """The leader has restarted since the join request, so the member's version is unknown at the first job."""
    world, leader, worker = with_silent_new_member()
    install(leader, Newer)
    led(world, 20)
    put(world, "tick")
    assert protocols(world) == {OLDEST}
    worker.start()
    world.run_for(5)
    assert protocols(world) == {NEXT.protocol}


def test_the_protocol_version_is_raised_even_if_the_upgraded_members_are_never_online_together() -> None:
    """Two upgraded workers are online in turns, and only briefly. The leader must remember their versions, even across
    its own restarts."""
    world = Cluster(15, replace(SHORT, agreed_us=20 * SECOND_US))
    server, nas, laptop = world.add({}), world.add({}, can_vote=False), world.add({}, can_vote=False)
    for host in world.hosts:
        host.start()
    voters_are(world, 1)
    world.run_for(2)
    put(world, "tick")
    for host in (nas, laptop):
        host.crash()
        host.build = Newer
    # Each worker is online for less than the waiting period before a raise.
    for host in (nas, laptop, nas, laptop):
        assert protocols(world) == {PROTOCOL}
        install(server, Newer)
        world.run_for(20)
        host.start()
        world.run_for(15)
        host.crash()
    assert protocols(world) == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
@pytest.mark.parametrize("is_heard", [True, False])
def test_the_protocol_is_not_raised_while_a_member_has_an_older_build(is_heard: bool) -> None:
    """One member runs the old build, and is online or offline. A raised protocol would lock it out, so the protocol
    rises only after its upgrade."""
    world = cluster_of(16, Newer, Newer, Agent)
    old = world.hosts[2]
    assert led(world) is not old
    put(world, "tick")
    if not is_heard:
        old.crash()
    world.run_for(60)
    assert {host.agent.protocol for host in world.hosts if host.is_up} == {OLDEST}
    if is_heard:
        old.crash()
    old.build = Newer
    old.start()
    world.run_for(15)
    assert {host.agent.protocol for host in world.hosts} == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_the_protocol_is_raised_only_after_the_last_member_has_tried_the_new_build() -> None:
    """Until then, every machine can go back."""
    world = cluster_of(15, Agent, Agent, Agent)
    put(world, "tick")
    old = world.hosts[0]
    for host in world.hosts[1:]:
        install(host, Newer)
        world.run_for(4)
    world.run_for(15)
    assert {host.agent.protocol for host in world.hosts} == {PROTOCOL}
    install(old, Newer)
    world.run_for(4)
    assert {host.agent.protocol for host in world.hosts} == {PROTOCOL}, "no time is left to undo the upgrade"
    world.run_for(10)
    assert {host.agent.protocol for host in world.hosts} == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
def test_the_protocol_is_not_raised_until_an_offline_old_machine_is_upgraded() -> None:
    """The machine had the old version when it was last online, so a raised protocol would lock it out."""
    world = cluster_of(17, Agent, Agent, Agent)
    put(world, "tick")
    off = follower(world)
    off.crash()
    for host in world.hosts:
        if host is not off:
            install(host, Newer)
    world.run_for(60)
    assert protocols(world) == {PROTOCOL}
    off.build = Newer
    off.start()
    world.run_for(15)
    assert protocols(world) == {NEXT.protocol}
    at_end(world)


@pytest.mark.slow
@pytest.mark.nightly
def test_a_run_asks_for_the_account_check_only_when_every_agent_knows_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent of the last release drops that field of a Spec, and would then not recognize the Spec's digest."""
    checks, launch_of = [], runner.launch_of

    def recording(order, spec, *more, **named):
        checks.append(spec.checks_account)
        return launch_of(order, spec, *more, **named)

    monkeypatch.setattr(runner, "launch_of", recording)
    world = Cluster(1)
    hosts = [world.add({}) for _ in range(3)]
    for host in hosts:
        host.facts = {"meshcron.user": "root", "meshcron.run_as": "anna"}
    hosts[2].build = release(OLDEST)
    for host in hosts:
        host.start()
    voters_are(world, 3)
    put(world, "backup", "@yearly", run_as_user="anna", metadata={"meshcron.source": "crontab"})
    run_now(world, "backup")
    world.run_for(3)
    assert set(checks) == {False}
    install(hosts[2], Agent)
    assert world.run_until(lambda: all(host.agent.state.has_new_rules for host in hosts), 900)
    run_now(world, "backup")
    world.run_for(3)
    assert checks[-1]
