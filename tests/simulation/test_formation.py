"""How a cluster forms, and how an unused cluster dissolves into another."""

from __future__ import annotations

import pytest

from meshcron.core.events import Proposed
from meshcron.core.leader.dispatch import REPORTED_ELSEWHERE
from meshcron.core.timing import LAN
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from meshcron.errors import NoLeader
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Standing
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import (
    at_end,
    checked_rosters,
    follower,
    formed_cluster,
    led,
    obey_in_a_higher_term,
    put,
    run_now,
    runs_of,
    voters_are,
)


@pytest.mark.parametrize("contact_s", [5, 40])
def test_a_voter_that_is_cut_off_from_its_cluster_does_not_join_another_cluster(contact_s: float) -> None:
    """A voter is cut off from its cluster, but reaches another cluster with the same key. In one case the contact is
    brief. In the other it lasts long, but the voter's own cluster has a job."""
    world = formed_cluster(70)
    cut_off = follower(world)
    stranger = world.add()
    world.cuts |= {pair for host in world.hosts for pair in ((host, stranger), (stranger, host))}
    if contact_s > 30:
        put(world, "ours", "@every 1h")
    world.split([cut_off])
    stranger.start()
    world.run_for(5)
    stranger.give(Proposed("put", commands.PutJob(Job(name="mine", schedule="@every 1h", command="true"))))
    world.run_for(1)
    before = cut_off.node_id
    world.cuts -= {(cut_off, stranger), (stranger, cut_off)}
    world.run_for(contact_s)
    assert cut_off.node_id == before


def test_two_clusters_without_jobs_merge_into_one() -> None:
    """Two agents each form a cluster during a network partition. When the partition heals, the cluster with the higher
    ID dissolves, and its agent joins the other cluster."""
    world = Cluster(20)
    one, other = world.add(), world.add()
    world.cuts |= {(one, other), (other, one)}
    one.start()
    other.start()
    world.run_for(5)
    clusters = {host.agent.cluster for host in world.hosts}
    assert len(clusters) == 2
    world.heal()
    world.run_for(20)
    assert {host.agent.cluster for host in world.hosts} == {min(clusters)}
    assert len(led(world).agent.state.members) == 2
    at_end(world)


@pytest.mark.parametrize("got_empty_list", [False, True])
def test_when_two_clusters_merge_their_workers_end_up_in_the_surviving_cluster(got_empty_list: bool) -> None:
    """Two clusters each have a voter and a worker. One cluster dissolves by a log entry, which its worker never sees,
    because workers have no log. That worker still follows its voter into the other cluster. An empty list of standalone
    jobs, which a worker gets if it has brought some from an earlier cluster, does not change that."""
    world = Cluster(52)
    one, other = world.add(), world.add()
    workers = [world.add(can_vote=False) for _ in range(2)]
    world.split([one, workers[0]], [other, workers[1]])
    for host in world.hosts:
        host.start()
    world.run_for(8)
    clusters = {host.agent.cluster for host in world.hosts}
    assert len(clusters) == 2
    assert all(clusters)
    for voter, worker in zip((one, other), workers, strict=True) if got_empty_list else ():
        start_id = f"start{worker.number}.{worker.incarnation}"
        empty = Standing(fence=Fence(0, 1), serial=1, start_id=start_id, wall_us=world.true_wall_us, listed=())
        world.transport.send(voter, worker.node_id, empty)
    world.heal()
    world.run_for(30)
    assert {host.agent.cluster for host in world.hosts} == {min(clusters)}
    assert len(led(world).agent.state.members) == 4
    at_end(world)


def test_a_worker_accepts_orders_from_a_reinstalled_cluster() -> None:
    """All voters are reinstalled and form a new cluster, whose terms start again at 1. A worker still remembers the old
    cluster's higher term and later time. It must forget both to run the new cluster's jobs."""
    world = Cluster(76)
    for at in range(3):
        world.add({"at": str(at)}).turn_clock(3_600 * SECOND_US)
    worker = world.add({"role": "worker"}, can_vote=False)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    obey_in_a_higher_term(world, worker)
    for host in world.hosts:
        host.crash()
        if host is not worker:
            host.wipe()
            host.turn_clock(-3_600 * SECOND_US)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    uid = put(world, "tock", tags={"role": "worker"}, concurrency="allow")
    world.run_for(6)
    assert led(world).agent.ledger.term <= 2
    assert [one for one in runs_of(world, uid) if one.status is Status.SUCCESS], "no order is obeyed"
    at_end(world)


def test_a_run_is_lost_if_its_worker_has_reported_it_to_another_cluster() -> None:
    """A worker is running a job when the only voter goes down. The worker restarts, joins a new cluster, and reports
    the result there. Back in the original cluster, it has no result left to report, so the run is `lost`."""
    world = Cluster(77)
    server, worker, new = world.add(), world.add({"role": "worker"}, can_vote=False), world.add()
    for host in (server, worker):
        host.start()
    voters_are(world, 1)
    uid = put(world, "backup", "@manually", tags={"role": "worker"})
    world.lasts_us = 2 * SECOND_US
    run_now(world, "backup")
    world.run_for(1)
    for host, other in ((server, new), (new, server)):
        host.crash()
        worker.crash()
        other.start()
        worker.start()
        world.run_for(10)
        assert worker.agent.cluster == other.agent.cluster
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [(Status.LOST, REPORTED_ELSEWHERE)]


def test_a_worker_that_is_cut_off_from_its_cluster_does_not_join_another_cluster() -> None:
    """A worker is cut off from its cluster, but reaches another cluster with the same key. Its own cluster may still
    exist, so the worker waits."""
    world = Cluster(53)
    home, worker, stranger_voter = world.add(), world.add(can_vote=False), world.add()
    world.split([home, worker], [stranger_voter])
    for host in world.hosts:
        host.start()
    world.run_for(8)
    cluster, node_id = worker.agent.cluster, worker.node_id
    assert cluster == home.agent.cluster != stranger_voter.agent.cluster
    world.cuts.clear()
    world.split([home], [worker, stranger_voter])
    world.run_for(60)
    assert (worker.agent.cluster, worker.node_id) == (cluster, node_id)


def test_a_cluster_without_jobs_merges_into_a_cluster_with_jobs() -> None:
    """Two clusters with the same key meet, and only one has a job. That cluster survives, whether its ID is the lower
    or the higher one."""
    used_is_lower = set()
    for seed in (21, 22):
        world = Cluster(seed)
        one, other = world.add(), world.add()
        world.cuts |= {(one, other), (other, one)}
        one.start()
        world.run_for(5)
        put(world, "mine", tags={"role": "web:1"})
        other.start()
        world.run_for(5)
        used = one.agent.cluster
        assert other.agent.cluster not in {"", used}
        used_is_lower.add(used < other.agent.cluster)
        world.heal()
        world.run_for(20)
        assert one.agent.cluster == other.agent.cluster == used
        assert sorted(led(world).agent.state.uids) == ["mine"]
        at_end(world)
    assert used_is_lower == {False, True}, "the seeds must cover both orders of the ids"


@pytest.mark.parametrize("is_voter", [True, False])
def test_an_unused_cluster_merges_into_one_that_has_only_the_address_of_a_follower(is_voter: bool) -> None:
    """There is no mDNS. Only the leader can dissolve its cluster, and `--join` does not name it."""
    world = Cluster(23)
    leader, member, other = (world.add(can_vote=is_voter or at != 1) for at in range(3))
    for host in world.hosts:
        host.has_mdns, host.keeps_ports = False, True
    member.joins = (leader.cards[0].address,)
    for host in (leader, other, member):
        host.start()
        world.run_for(5)
    other.give(Proposed("put", commands.PutJob(Job(name="mine", schedule="@every 1h", command="true"))))
    world.run_for(1)
    used = other.agent.cluster
    assert leader.agent.cluster == member.agent.cluster != used
    other.crash()
    other.joins = (member.cards[0].address,)
    other.start()
    world.run_for(60)
    assert {host.agent.cluster for host in world.hosts} == {used}


def test_a_cluster_that_is_merging_into_another_rejects_writes_at_once() -> None:
    """A cluster dissolves to merge into another one. Its leader runs for 3 s more, but can no longer change anything. A
    write in that time is rejected at once."""
    # A former bug retried the write in a tight loop, and then reported an unknown outcome.
    world = Cluster(24)
    one, other = world.add(), world.add()
    world.cuts |= {(one, other), (other, one)}
    for host in (one, other):
        host.start()
    world.run_for(5)
    world.heal()
    assert world.run_until(lambda: any(host.agent.state.dissolved for host in world.hosts), 20)
    (old,) = (host for host in world.hosts if host.agent.state.dissolved)
    last = old.agent.ledger.last_index
    old.give(Proposed("put", commands.PutJob(Job(name="mine", schedule="@every 1h", command="true"))))
    world.run_for(1)
    assert isinstance(world.answers["put"], NoLeader)
    assert old.agent.ledger.last_index == last


def test_two_clusters_that_both_have_jobs_do_not_merge() -> None:
    """Two clusters that both have jobs stay separate. Each raises an alarm, so that an operator can decide."""
    world = Cluster(23)
    one, other = world.add(), world.add()
    world.cuts |= {(one, other), (other, one)}
    for host in (one, other):
        host.start()
    world.run_for(5)
    for host in (one, other):
        job = Job(name="mine", schedule="@every 1h", command="true")
        host.give(Proposed(f"put-{host.number}", commands.PutJob(job)))
    world.run_for(1)
    world.heal()
    world.run_for(20)
    assert one.agent.cluster != other.agent.cluster
    assert world.alarms["two_clusters"] == 2


def started_together(seed: int, hosts: int) -> Cluster:
    """Start agents together. Assert that none forms a cluster in the first 2 s, and that all hear each other 0.7 s
    later."""
    world = Cluster(seed, LAN)
    for at in range(hosts):
        world.add({"at": str(at)})
    for host in world.hosts:
        host.start()
    world.run_for(1.99)
    assert world.leader() is None
    nodes = [host.node_id for host in world.hosts]

    def all_hear_all() -> bool:
        agents = [(host.agent, host.now()) for host in world.hosts]
        known = all(len(agent.roster()) == hosts for agent, _ in agents)
        return known and all(agent.is_heard(one, now) for one in nodes for agent, now in agents)

    assert world.run_until(all_hear_all, 0.71), world.describe()
    return world


@pytest.mark.parametrize("seed", range(6))
def test_three_agents_that_start_together_are_all_voters_after_ten_seconds(seed: int) -> None:
    """A new member becomes a voter once it has been reachable for about ten seconds. The promotion happens at once
    then, and not at some later periodic check."""
    world = started_together(seed, 3)
    began_us = world.now_us
    assert world.run_until(lambda: all(len(host.agent.ledger.voters) == 3 for host in world.hosts), 10.1)
    assert world.now_us - began_us > 9 * SECOND_US, "nobody votes before it was heard for long enough"


@pytest.mark.parametrize("seed", range(6))
def test_eight_agents_started_together_are_members_within_three_seconds(seed: int) -> None:
    """All agents send join requests at the same instant. They are admitted one after the other, and none has to wait
    for its next request."""
    started_together(seed, 8)


def test_agents_that_expect_three_members_form_no_cluster_until_the_third_starts() -> None:
    """Each agent has the setting `expect = 3`. The first two wait. When the third starts, the agent with the lowest
    node ID forms the cluster, and the others become voters one at a time."""
    world = Cluster(51)
    for _ in range(3):
        world.add().expect = 3
    *early, late = world.hosts
    for host in early:
        host.start()
    world.run_for(60)
    assert not any(host.agent.cluster for host in early), "two of three that are expected form a cluster"
    late.start()
    voters_are(world, 3, 10)
    world.run_for(0.05)  # let the last voter change reach the disk, from which the rosters are read
    assert {host.agent.cluster for host in world.hosts} == {led(world).agent.cluster}
    first, *_ = steps = checked_rosters(world)
    assert [len(voters) for voters in steps] == [1, 2, 3]
    assert first == {min(host.node_id for host in world.hosts)}
    at_end(world)
