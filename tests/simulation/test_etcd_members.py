"""Tests membership on etcd: joining without mDNS, wiped disks, machines that never return, and agents with another
ledger."""

from __future__ import annotations

from datetime import UTC

import pytest

from meshcron.core import effects
from meshcron.core.alerts.no_quorum import ON_ETCD
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import FORGET_AFTER_TAG, Member, Resource, Status, Token
from meshcron.formats.messages import REMOVED, other_ledger
from meshcron.formats.protocol import OLDEST
from meshcron.runtime.notify.text import _machine_lines
from tests.checker import horizon_seconds
from tests.simulation.cluster import Cluster
from tests.simulation.etcd_scenes import members, members_become, on_etcd, wipe
from tests.simulation.host import Host
from tests.simulation.invariants import check_once_a_tick
from tests.simulation.scenes import (
    OPS,
    add_receiver,
    ask,
    at_end,
    follower,
    formed_cluster,
    led,
    put,
    runs_of,
    voters_are,
)

pytestmark = pytest.mark.slow

BACK_SECONDS = 14
"""How soon after a restart with empty disks all agents are members again. An old name is free after 10 s of silence
under the new leader. The election and the next join request add up to 3 s, depending on the seed."""


def remove(world: Cluster, host: Host) -> None:
    assert isinstance(ask(world, commands.RemoveMember(host.name)), Member)
    assert world.run_until(lambda: world.leader() is not None and host.name not in members(world), 15)


@pytest.mark.parametrize("hosts", [1, 2, 4])
def test_agents_form_one_cluster_through_etcd_without_mdns(hosts: int) -> None:
    """The agents know only the address of etcd. They all become members of one cluster, whose ledger is etcd."""
    world = on_etcd(400 + hosts, hosts)
    world.run_for(2)
    for host in world.hosts:
        state = host.agent.state
        # A cluster on etcd counts as in use although it has no jobs.
        assert (state.protocol, state.ledger, state.unused, len(state.described)) == (OLDEST, "etcd", False, hosts)
    assert not world.alarms


@pytest.mark.parametrize("finds_by", ["mdns", "name"])
def test_a_cluster_on_etcd_survives_the_loss_of_all_replica_disks(finds_by: str) -> None:
    """After all replicas are wiped together, the cluster returns with its data. The worker stays the same member, and
    no tick runs twice or is unrecorded."""
    world = on_etcd(410, has_mdns=finds_by == "mdns")
    agents = list(world.hosts)
    worker = world.add({"at": "worker"}, can_vote=False)
    if finds_by == "name":
        world.dns["cron.example"] = agents[1].name
        worker.has_mdns, worker.joins = False, ("cron.example",)
    worker.start()
    members_become(world, world.hosts, 5)
    uids = [put(world, f"on-{at}", tags={"at": at}) for at in ("0", "1", "2", "worker")]
    ask(world, commands.PutResource(Resource("secret", "password", "{}")))
    ask(world, commands.PutToken(Token(id="t", name="ci", role="admin", sha256="ab", created_wall_us=1)))
    world.run_for(5)
    before = led(world).agent.state
    succeeded = {one.id for uid in uids for one in runs_of(world, uid) if one.status is Status.SUCCESS}
    wipe(*agents)
    members_become(world, world.hosts, BACK_SECONDS)
    world.run_for(2)
    after = led(world).agent.state
    assert len(led(world).agent.ledger.voters) == 3
    assert (after.cluster, after.uids) == (before.cluster, before.uids)
    assert (after.resources, after.token_map) == (before.resources, before.token_map)
    assert worker.agent.known.ledger == "etcd"
    decided_us = world.true_wall_us + horizon_seconds(on_etcd=True) * SECOND_US
    world.run_for(2)
    at_end(world)
    check_once_a_tick(led(world))
    assert set(world.starts.values()) == {1}
    assert succeeded < {one.id for uid in uids for one in runs_of(world, uid) if one.status is Status.SUCCESS}
    for uid in uids:
        recent = [one for one in runs_of(world, uid) if 0 < one.scheduled_wall_us - decided_us <= SECOND_US]
        assert [one.status not in (Status.SKIPPED, Status.LOST) for one in recent] == [True]
    assert not [one for one in runs_of(world, uids[-1]) if "matches" in one.reason]


@pytest.mark.parametrize("can_vote", [False, True])
def test_a_stale_member_list_causes_no_false_alarm_on_wiped_agents(can_vote: bool) -> None:
    """Two agents are wiped and get new node ids. A third member still has the old member list, which lacks these ids.
    The wiped agents must not conclude that they were removed from the cluster."""
    world = on_etcd(424, 2, has_mdns=True)
    agents, stale = list(world.hosts), world.add(can_vote=can_vote)
    stale.start()
    members_become(world, world.hosts, 5)
    world.run_for(2)
    world.tap = lambda host, effect: host is stale and not isinstance(effect, effects.Persist)  # it only responds
    wipe(*agents)
    world.run_for(25)
    assert [host.agent.cluster for host in agents] == [stale.agent.cluster] * 2
    assert "refused" not in world.alarms


def test_runs_of_a_wiped_agent_are_lost_and_never_start_again() -> None:
    """An agent is wiped while it has running and armed runs. These are recorded as lost or skipped, and its new node id
    gets only later ticks."""
    world = on_etcd(411)
    world.lasts_us = 100 * SECOND_US
    victim = follower(world)
    old_id, uid = victim.node_id, put(world, "tick", "*/2 * * * * *", tags={"at": str(victim.number)})
    world.run_for(5)
    wipe(victim)
    members_become(world, world.hosts, 14)  # nobody saw the process exit, so the name is free after 10 s
    world.run_for(horizon_seconds(on_etcd=True) + 1)
    old = [one for one in runs_of(world, uid) if one.node_id == old_id]
    assert {one.status for one in old} == {Status.LOST, Status.SKIPPED}, "the runs of a wiped agent are not recorded"
    assert any(world.starts[one.id] for one in old)
    started = [one.scheduled_wall_us for one in runs_of(world, uid) if world.starts[one.id]]
    assert len(started) == len(set(started)), "a tick ran on the old node id and on the new one"
    assert any(world.starts[one.id] for one in runs_of(world, uid) if one.node_id == victim.node_id)


def test_an_agent_that_crashes_while_it_loads_the_cluster_from_etcd_can_join_later() -> None:
    """An agent with an empty disk loads the cluster's state from etcd, and crashes before it becomes a member. The
    stored member list therefore lacks the agent. After a restart, it must join instead of concluding that it was
    removed."""
    world = on_etcd(412)
    loaded: list[Host] = []

    def drop_first_write(host: Host, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.WriteEtcd) and host.agent.state.cluster and loaded in ([], [host]):
            loaded[:] = [host]
            return True
        return False

    wipe(*world.hosts)
    world.tap = drop_first_write
    assert world.run_until(lambda: bool(loaded), 8)
    world.run_for(0.1)
    loaded[0].crash()
    world.tap = None
    led(world, 10)
    loaded[0].start()
    assert (bool(loaded[0].agent.state.cluster), loaded[0].agent.cluster) == (True, "")
    members_become(world, world.hosts, BACK_SECONDS)
    assert "refused" not in world.alarms


@pytest.mark.parametrize("is_offline", [False, True])
def test_a_removed_agent_cannot_rejoin_by_becoming_the_leader(is_offline: bool) -> None:
    """A removed agent restarts while all other agents are down. It does not become the leader, even if it was offline
    when it was removed. The others then return and continue without it."""
    world = on_etcd(413)
    removed = follower(world)
    others = [host for host in world.hosts if host is not removed]
    if is_offline:
        removed.crash()
    remove(world, removed)
    for host in world.hosts:
        if host.is_up:
            host.crash()
    removed.start()
    assert not world.run_until(lambda: world.leader() is not None, 15), "a removed agent leads"
    assert REMOVED in removed.agent.refused
    for host in others:
        host.start()
    members_become(world, others, 5)


def test_an_agent_with_the_name_of_a_running_member_is_refused() -> None:
    """A new agent tries to join with the name of a running member. It is still refused after a change of the leader."""
    world = on_etcd(414)
    hosts, twin = list(world.hosts), world.add()
    twin.name = follower(world).name
    twin.start()
    world.run_for(10)
    old = led(world)
    # On etcd, a new leader frees the names of silent members sooner than usual.
    old.crash()
    world.run_for(1)
    old.start()
    world.run_for(15)
    members_become(world, hosts, 1)
    assert "is alive" in twin.agent.refused


def test_on_etcd_the_last_surviving_voter_of_five_becomes_the_leader() -> None:
    """A cluster on etcd needs no majority of its agents. Four of five voters crash, and the survivor leads. After a
    while, the offline members are no longer voters."""
    world = on_etcd(415, 5)
    survivor = follower(world)
    dead = [host for host in world.hosts if host is not survivor]
    for host in dead:
        host.crash()
    assert led(world) is survivor
    remove(world, dead[0])
    assert len(survivor.agent.ledger.voters) == 4
    world.run_for(32)
    assert survivor.agent.ledger.voters == {survivor.node_id}
    assert "clocks_disagree" not in world.alarms
    for host in dead[1:]:
        host.start()
    voters_are(world, 4, seconds=8)


def test_the_leader_of_a_two_member_cluster_can_be_removed() -> None:
    world = on_etcd(416, 2)
    leader, other = led(world), follower(world)
    put(world, "tick", tags={"at": str(other.number)})
    remove(world, leader)
    members_become(world, [other], 1)
    leader.crash()
    at_end(world, restart=False)


@pytest.mark.parametrize("ledger", ["embedded", "etcd"])
def test_an_offline_machine_is_removed_after_its_forget_after_time_and_can_join_again(ledger: str) -> None:
    """A machine has the setting `forget_after = 20s`, and stays offline for longer. It is removed from the cluster, and
    later joins as a new member. An offline machine without the setting stays a member."""
    world = on_etcd(417, has_mdns=True) if ledger == "etcd" else formed_cluster(417)
    agents = list(world.hosts)
    container, laptop = world.add({"at": "container"}, can_vote=False), world.add(can_vote=False)
    container.facts = {FORGET_AFTER_TAG: "20s"}
    container.start()
    laptop.start()
    members_become(world, world.hosts, 5)
    uid = put(world, "backup", "*/15 * * * * *", tags={"at": "container"})
    world.run_for(2)
    old_id = container.node_id
    # All agents restart, so the new leader has never heard from the machine that it removes.
    for host in world.hosts:
        host.crash()
    for host in agents:
        host.start()
    world.run_for(19)
    assert container.name in members(world)
    assert any(one.awaits_agent for one in runs_of(world, uid))
    world.run_for(8)
    assert set(members(world)) == {host.name for host in [*agents, laptop]}, "a machine was not forgotten"
    assert all(one.status.final for one in runs_of(world, uid))
    container.start()
    laptop.start()
    members_become(world, world.hosts, 15)
    assert container.node_id != old_id


def test_a_voter_that_was_removed_for_being_offline_rejoins_as_a_new_member() -> None:
    """A voter is frozen for longer than its `forget_after` setting allows, so the cluster removes it. When it resumes,
    it joins again with a new node ID."""
    world = on_etcd(422, 2)
    container = world.add()
    container.facts = {FORGET_AFTER_TAG: "10s"}
    container.start()
    voters_are(world, 3)
    old_id = container.node_id
    container.pause(20 * SECOND_US)
    world.run_for(19)
    assert container.name not in members(world)
    # Its own log still lists it as a voter.
    members_become(world, world.hosts, 10)  # an agent without a leader sends join requests after 6 s
    assert container.node_id != old_id


def test_an_agent_that_waited_to_rejoin_does_not_report_other_machines_as_offline() -> None:
    """An agent loses its data, and must wait over ten seconds before it can rejoin under its old name. As a non-member,
    it gets no heartbeats during that time. It must not conclude that the other machines are offline."""
    world = on_etcd(423)
    victim = follower(world)
    victim.log.clear()
    wipe(victim)
    world.hold = lambda _source, target, _message: target is victim  # its connections are slow to open
    assert world.run_until(lambda: bool(victim.agent.cluster), 15)
    world.run_for(1.5)
    world.hold = None
    members_become(world, world.hosts, 5)
    assert not [line for line in victim.log if "offline" in line and victim.name not in line]


def test_a_machine_that_an_admin_removed_cannot_rejoin_even_with_the_forget_after_setting() -> None:
    world = on_etcd(418, 2)
    hosts, container = list(world.hosts), world.add()
    container.facts = {FORGET_AFTER_TAG: "20s"}
    container.start()
    members_become(world, world.hosts, 5)
    remove(world, container)
    world.run_for(15)
    members_become(world, hosts, 1)
    assert REMOVED in container.agent.refused


def test_a_cluster_on_etcd_refuses_a_voter_without_the_ledger_setting() -> None:
    """A voter without the setting `ledger` would elect a second leader. It is refused, forms no cluster of its own, and
    can join as a worker."""
    world = on_etcd(419, has_mdns=True)
    hosts, other = list(world.hosts), world.add()
    other.uses_etcd = False
    other.start()
    world.run_for(15)
    assert other.name not in members(world), "an agent with another ledger is a member"
    assert not other.agent.cluster
    assert other_ledger("etcd") in other.agent.refused, "the agent is not told of its wrong ledger"
    other.crash()
    other.can_vote = False
    other.start()
    members_become(world, [*hosts, other], 5)


def test_an_agent_configured_for_etcd_neither_joins_nor_duplicates_a_cluster_without_etcd() -> None:
    """An agent is configured for etcd, but discovers a cluster with the same key that uses the embedded log. The agent
    does not join that cluster, and does not form a second one in etcd."""
    world = Cluster(420, on_etcd=True)
    member, other = world.add(), world.add()
    member.uses_etcd = False
    member.start()
    cluster = led(world).agent.cluster
    other.start()
    world.run_for(20)
    assert (member.agent.cluster, list(members(world))) == (cluster, [member.name])
    assert (other.agent.state.cluster, other_ledger("embedded") in other.agent.refused) == ("", True)


def test_the_no_quorum_alert_names_etcd_when_etcd_is_down() -> None:
    """etcd is down while all machines reach each other, so the alert names etcd and lists no machine as offline."""
    world = Cluster(421, on_etcd=True)
    assert world.etcd is not None
    for _ in range(2):
        host = world.add()
        host.down_after_us = 12 * SECOND_US
        host.start()
    voters_are(world, 2)
    add_receiver(world, "ops", OPS)
    world.etcd.stop()
    world.run_for(30)
    notices = [notice for message in world.notified for notice in message.notices]
    assert [(one.event, one.offline, one.reason) for one in notices] == [("no_quorum", (), ON_ETCD)]
    assert ON_ETCD in _machine_lines(notices[0], UTC)
