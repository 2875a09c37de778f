"""Members join, leave and are removed, and the votes and the leadership move with them."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import msgspec
import pytest

from meshcron.core import effects
from meshcron.core.events import Found, JoinResponded, MessageReceived
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource, Status
from meshcron.domain.rotation import Rotation
from meshcron.errors import RefusedByMembers
from meshcron.formats import entries, ledger_messages, messages
from meshcron.runtime.peers.forwarding import MeshForwarder
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    _all_members,
    ask,
    at_end,
    changed,
    checked_rosters,
    follower,
    formed_cluster,
    led,
    obey_in_a_higher_term,
    put,
    run_now,
    runs_of,
    standing,
    voters_are,
    works,
)


def test_the_voters_grow_from_one_to_five_without_delaying_runs() -> None:
    """Voters are added one at a time, and each change is committed before the next."""
    world = Cluster(24)
    first = world.add()
    first.start()
    world.run_for(4)
    put(world, "tick", tags={"role": "web:1"})
    for _ in range(2):
        for host in (world.add(), world.add()):
            host.start()
        voters_are(world, len(world.hosts))
    assert [len(one) for one in checked_rosters(world)] == [1, 2, 3, 4, 5]
    at_end(world)
    assert max(world.late_us.values()) < 200_000


def test_a_voter_change_waits_until_the_previous_one_is_committed() -> None:
    """The disks of the new voters take seconds to store the change, and the leader waits for them. Until then, a
    majority of the old voters could elect a leader that knows of no change."""
    world = Cluster(67)
    leader = world.add()
    leader.start()
    world.run_for(4)

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        bodies = message.payload if isinstance(message, ledger_messages.Append) else ()
        if any(isinstance(entries.decode(body), entries.Roster) for body in bodies):
            for other in world.hosts[1:]:
                other.hanging_disk = True
        return False

    world.tap = tap
    for host in (world.add(), world.add()):
        host.start()
    assert world.run_until(lambda: len(leader.agent.ledger.voters) == 2, 20)
    world.run_for(1.5)  # the leader checks the voters several times
    assert len(leader.agent.ledger.voters) == 2
    voters_are(world, 3)
    checked_rosters(world)
    at_end(world)


def test_a_new_member_gets_matching_runs_before_its_first_heartbeat() -> None:
    """The leader knows the member's tags from its join request, so a run that starts right after the admission selects
    it."""
    world = formed_cluster(61, 2)
    world.lasts_us = 2_000
    uid = put(world, "new", "@every 1h", tags={"at": "2"})
    new = world.add({"role": "web", "at": "2"})
    new.start()
    leader = led(world)
    assert world.run_until(lambda: leader.agent.state.member_of(new.node_id) is not None, 20), world.describe()
    assert leader.agent.ring.beat_of(new.node_id) is None
    run_now(world, "new")
    world.run_for(5)
    assert [(one.agent, one.status) for one in runs_of(world, uid)] == [(new.name, Status.SUCCESS)]
    at_end(world)


@pytest.mark.slow
def test_a_leaving_voter_gives_up_its_vote_and_finishes_its_runs_first() -> None:
    """A learner replaces the leaving voter. The voter gets no new runs, and is removed when its run has ended."""
    world = formed_cluster(25, 4)
    leader = led(world)
    leaving, uid = remove_busy_voter(world, lasts_s=30)
    assert world.run_until(lambda: leaving.node_id not in leader.agent.ledger.voters, 10), world.describe()
    world.run_for(5)
    assert leader.agent.state.member_of(leaving.node_id) is not None, "what is open on it has not ended"
    run_now(world, "long")
    world.run_for(1)
    assert [one.reason for one in runs_of(world, uid) if one.status is Status.SKIPPED] == ["no agent matches its tags"]
    assert world.run_until(lambda: leader.agent.state.member_of(leaving.node_id) is None, 30), world.describe()
    world.run_for(2)
    assert len(leader.agent.ledger.voters) == 3
    assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS, Status.SKIPPED]
    checked_rosters(world)
    leaving.crash()
    at_end(world, restart=False)


def remove_busy_voter(world: Cluster, lasts_s: int) -> tuple[Host, int]:
    """Request the removal of a voter that runs a command of `lasts_s` seconds. Returns the voter and the job's uid."""
    leader = led(world)
    voters = leader.agent.ledger.voters
    leaving = next(host for host in world.hosts if host is not leader and host.node_id in voters)
    uid = put(world, "long", "@every 1h", tags={"at": str(leaving.number)}, timeout_us=7200 * SECOND_US)
    put(world, "tick", tags={"role": "web:1"})
    world.lasts_us = lasts_s * SECOND_US
    run_now(world, "long")
    assert world.run_until(lambda: bool(leaving.processes), 3)
    world.lasts_us = 2_000
    ask(world, commands.RemoveMember(leaving.name))
    return leaving, uid


def test_a_leaving_member_with_a_long_run_is_removed_after_a_timeout() -> None:
    """The member's command runs for an hour. After the drain timeout (ten minutes, shortened here) the member is
    removed, and the run is lost."""
    with changed("meshcron.core.leader.member_changes.DRAIN_US", 20 * SECOND_US):
        world = formed_cluster(25, 4)
        leaving, uid = remove_busy_voter(world, lasts_s=3600)
        world.run_for(18)
        assert led(world).agent.state.member_of(leaving.node_id) is not None
        world.run_for(10)
        assert led(world).agent.state.member_of(leaving.node_id) is None
        assert [(one.status, one.reason) for one in runs_of(world, uid)] == [(Status.LOST, "its agent was removed")]
        leaving.crash()
        at_end(world, restart=False)


def test_a_join_request_with_a_retired_key_is_not_admitted() -> None:
    """A member that missed a key rotation forwards a join request to the leader. The leader admits the new agent only
    with the new key."""
    world = formed_cluster(91, 3)
    ask(world, commands.PutResource(Rotation("new", {"old": "vault"}).as_resource()))
    known = follower(world).agent.known
    profile = msgspec.structs.replace(known.profile(), node_id="f" * 32, name="newcomer", public_key="k" * 40)
    admitted = []
    for key in ("old", "new"):
        led(world).give(
            MessageReceived(
                follower(world).node_id, messages.Admit(profile, None, led(world).agent.state.roster_index, key)
            )
        )
        world.run_for(1)
        admitted.append(led(world).agent.state.member_of(profile.node_id) is not None)
    assert admitted == [False, True], "the old key admits a newcomer"


def test_a_run_starts_late_on_agents_that_are_slow_to_switch_to_a_new_cluster_key() -> None:
    """After a key rotation, an agent drops orders until it has switched to the new key. Here two agents drop them for
    three seconds. The run still starts on all machines."""
    world = formed_cluster(91, 3)
    ask(world, commands.PutResource(Rotation("new", {"old": "vault"}).as_resource()))
    ask(world, commands.PutResource(Resource("secret", "PASSWORD", "{}")))
    uid, leader = put(world, "secretive", "@manually", secrets={"PASSWORD": "variable"}), led(world)

    # This imitates what runtime/peers/mesh.py does with an order that lists the agent's key as retired.
    def drop(_: Host, effect: effects.Effect) -> bool:
        named = getattr(getattr(effect, "message", None), "retired_keys", ())
        return "old" in named and isinstance(effect, effects.Send) and effect.to != leader.node_id

    world.tap = drop
    run_now(world, "secretive")
    world.run_for(3)
    assert [one.status for one in runs_of(world, uid)].count(Status.ARMED) == 2
    world.tap = lambda *_: False
    world.run_for(10)
    assert [bool(one.started_wall_us) for one in runs_of(world, uid)] == [True] * 3
    at_end(world)


def test_a_delayed_join_request_does_not_readmit_a_removed_member() -> None:
    """A member is removed, and then a delayed copy of its original join request reaches the leader. The leader ignores
    it, and so does the next leader."""
    world = formed_cluster(91, 4)
    leaving = next(host for host in world.hosts if host.node_id not in led(world).agent.ledger.voters)
    beat = led(world).agent.ring.beat_of(leaving.node_id)
    assert beat is not None
    delayed = messages.Admit(beat.profile, None, led(world).agent.state.roster_index)
    ask(world, commands.RemoveMember(leaving.name))
    assert world.run_until(lambda: led(world).agent.state.member_of(leaving.node_id) is None, 20), world.describe()
    leaving.crash()
    for _ in range(2):
        leader = led(world)
        leader.give(MessageReceived(follower(world).node_id, delayed))
        world.run_for(1)
        assert leader.agent.state.member_of(leaving.node_id) is None, "who was removed is let in again"
        leader.crash()
        assert world.run_until(lambda: world.leader() is not None, 10)
        world.run_for(1)
        leader.start()
    at_end(world, restart=False)


def test_a_worker_that_was_removed_while_offline_cannot_rejoin() -> None:
    """A worker is removed while it is offline, so it does not know of its removal. When it returns, the cluster refuses
    it. It can join again only after its data has been wiped."""
    world = formed_cluster(92, 3)
    worker = world.add({"role": "worker"}, can_vote=False)
    worker.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is not None, 20), world.describe()
    world.run_for(2)
    worker.crash()
    ask(world, commands.RemoveMember(worker.name))
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is None, 20), world.describe()
    worker.start()
    world.run_for(10)
    assert led(world).agent.state.member_of(worker.node_id) is None, "who was removed is let in again"
    assert standing(worker).why_not_ready() == REMOVED
    worker.crash()
    worker.wipe()
    worker.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is not None, 20), world.describe()
    at_end(world, restart=False)


def test_a_worker_unknown_to_the_recovered_cluster_joins_with_a_new_id() -> None:
    """The cluster is recovered from a voter that was down when the worker joined, so its log does not list the worker.
    The worker is offline during the recovery."""
    world = formed_cluster(93, 3)
    survivor = follower(world)
    survivor.crash()
    worker = world.add({"role": "worker"}, can_vote=False)
    worker.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is not None, 20), world.describe()
    world.run_for(2)
    for host in world.hosts:
        if host is not survivor:
            host.crash()
    node_id, survivor.recovers = worker.node_id, True
    survivor.start()
    led(world, 20)
    worker.start()
    assert world.run_until(lambda: _all_members(world, led(world)), 30), world.describe()
    assert worker.node_id != node_id
    at_end(world, restart=False)


def test_an_agent_that_a_cluster_refuses_does_not_form_its_own_cluster() -> None:
    """An agent is refused because its name is taken. If it formed its own cluster, the two clusters would merge, and it
    would ask again under a new node ID, endlessly. A removed agent could even get back in that way."""
    world = formed_cluster(94, 3)
    put(world, "tick")
    other, gate = world.add(), led(world).endpoint
    other.name, node_id = follower(world).name, other.node_id
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.transport, "announce", lambda host: None)
        other.start()
    other.give(Found(gate.host, gate.gate_port, "", joined=True))
    world.run_for(20)
    assert other.node_id == node_id, "it was a cluster of its own, and began anew"
    assert not other.agent.cluster
    assert "is alive; choose another name" in (standing(other).why_not_ready() or "")
    other.crash()
    at_end(world, restart=False)


@pytest.mark.slow
def test_after_a_power_cut_the_first_member_to_boot_waits_for_its_old_cluster() -> None:
    """All ten agents crash, and a member without a copy of the log restarts first. It must not form a new cluster. It
    would then have to rejoin under a new node ID, and its running execution would be lost."""
    world = formed_cluster(96, 10)
    leader = led(world)
    first = next(host for host in world.hosts if not host.agent.ledger.votes and not host.agent.state.cluster)
    uid = put(world, "long", "@every 1h", tags={"at": str(first.number)})
    world.lasts_us = 30 * SECOND_US
    run_now(world, "long")
    assert world.run_until(lambda: bool(first.processes), 5)
    node_id, cluster = first.node_id, leader.agent.cluster
    for host in world.hosts:
        host.crash()
    first.start()
    world.run_for(20)
    assert not first.agent.cluster, "it has formed another one"
    for host in world.hosts:
        if host is not first:
            host.start()
    assert world.run_until(lambda: first.is_up and first.agent.cluster == cluster, 30), world.describe()
    world.run_for(30)
    assert first.node_id == node_id
    assert [one.status for one in runs_of(world, uid)] in ([Status.SUCCESS], [Status.FAILED])
    at_end(world)


def test_an_agent_forms_no_second_cluster_while_another_is_still_forming_the_first() -> None:
    """Two new agents start at about the same time. One begins to form a cluster, but its disk is slow to store the
    first log entry. The other agent waits, and joins that cluster."""
    world = Cluster(98)
    first, second = world.add(), world.add()
    first.node_id, second.node_id = sorted((first.node_id, second.node_id))
    ids = {first.node_id, second.node_id}
    first.hanging_disk = True
    second.start()
    world.run_for(1)
    first.start()
    assert world.run_until(lambda: first.agent.ledger.leads, 20)
    assert not first.agent.cluster
    world.run_for(1)
    assert not second.agent.ledger.leads, "another one is formed meanwhile"
    first.hanging_disk = False
    voters_are(world, 1, 20)
    assert {host.node_id for host in world.hosts} == ids
    at_end(world)


def test_wiped_agents_form_a_new_cluster_while_another_agent_still_looks_for_the_old_one() -> None:
    """All agents but one lose their data. Normally the agent with the lowest node ID forms a new cluster, but here that
    agent has kept its data and looks for its old cluster. The others form the new cluster without it, and it joins
    later."""
    world = formed_cluster(97, 10)
    first = next(host for host in world.hosts if not host.agent.ledger.votes and not host.agent.state.cluster)
    old = first.agent.cluster
    for host in world.hosts:
        host.crash()
        if host is not first:
            host.wipe()
    first.start()
    world.run_for(3)
    for host in world.hosts[:4]:
        if host is not first:
            host.node_id = "f" * 8 + host.node_id[8:]
            host.start()
    assert world.leader() is None
    led(world, 10)
    assert world.run_until(lambda: first.is_up and first.agent.cluster not in ("", old), 30), world.describe()
    at_end(world)


def test_a_former_worker_runs_jobs_in_a_new_cluster_that_it_forms_itself() -> None:
    """A worker has accepted orders from a leader with a high term. It then becomes a voter and forms a new cluster,
    where terms start at 1 again. It must not reject the new orders because of their lower term."""
    world = formed_cluster(95, 3)
    worker = world.add({"role": "worker"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    obey_in_a_higher_term(world, worker)
    for host in world.hosts:
        host.crash()
    worker.can_vote = True
    worker.start()
    with changed("meshcron.core.joining.formation.REJOIN_SEARCH_US", 5 * SECOND_US):
        assert led(world, 20) is worker
    uid = put(world, "tock", tags={"role": "worker"}, concurrency="allow")
    world.run_for(6)
    assert worker.agent.ledger.term <= 2
    assert [one for one in runs_of(world, uid) if one.status is Status.SUCCESS], "no order is obeyed"
    at_end(world, restart=False)


def test_an_offline_member_is_removed_at_once() -> None:
    """The result of the offline member's open execution is unknown, so it is recorded as lost."""
    world = formed_cluster(25, 4)
    leaving, uid = remove_busy_voter(world, lasts_s=3600)
    leaving.crash()
    assert world.run_until(lambda: led(world).agent.state.member_of(leaving.node_id) is None, 20), world.describe()
    world.run_for(1)
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [(Status.LOST, "its agent was removed")]
    at_end(world, restart=False)


def test_removing_a_voter_keeps_the_majority_when_two_others_are_offline() -> None:
    """Two of five voters are permanently offline when a third is removed. A learner takes over its vote first, so
    writes still succeed."""
    world = formed_cluster(54, 6)
    leader = led(world)
    voters = [host for host in world.hosts if host.node_id in leader.agent.ledger.voters and host is not leader]
    for host in voters[:2]:
        host.crash()
    world.run_for(3)
    ask(world, commands.RemoveMember(voters[2].name))
    assert world.run_until(lambda: led(world).agent.state.member_of(voters[2].node_id) is None, 30), world.describe()
    voters[2].crash()
    world.run_for(5)
    ask(world, commands.SetPaused(paused=True))
    checked_rosters(world)
    at_end(world, restart=False)


def forwarder_of(host: Host) -> MeshForwarder:
    """Return the forwarder that the host's API uses to find the leader."""
    unused: Any = None
    return MeshForwarder(host.agent, host.node_id, unused, str, auth_on=True, index_on_disk=unused, now=unused)


REMOVED = (
    "this agent is no longer a member: it was removed from this cluster; start with an empty data directory. "
    "If another machine has taken its name, choose another name too"
)
REMOVED_S = 8
"""The time until a removed agent learns of its removal. It asks why it has no leader once an election would be over
(handshake.NO_LEADER_US)."""


@pytest.mark.parametrize("can_vote", [True, False], ids=["voter", "worker"])
def test_a_removed_member_reports_its_removal(can_vote: bool) -> None:
    """The removal is shown in the agent's readiness and in the error for forwarded requests. The readiness shows it
    after a restart too."""
    world = formed_cluster(51, 3)
    leaving = world.add(can_vote=can_vote)
    leaving.start()
    assert world.run_until(lambda: standing(leaving).why_not_ready() is None, 10)
    if can_vote:
        leaving = next(one for one in world.hosts if one is not led(world))
    ask(world, commands.RemoveMember(leaving.name))
    assert world.run_until(lambda: led(world).agent.state.member_of(leaving.node_id) is None, 40), world.describe()
    world.hold = lambda source, target, message: target is leaving  # the other members no longer accept it
    assert world.run_until(lambda: standing(leaving).why_not_ready() == REMOVED, REMOVED_S)
    with pytest.raises(RefusedByMembers, match="it was removed from this cluster"):
        forwarder_of(leaving).where()
    leaving.crash()
    leaving.start()
    assert world.run_until(lambda: standing(leaving).why_not_ready() == REMOVED, REMOVED_S)
    leaving.crash()
    at_end(world, restart=False)


def test_an_agent_ignores_a_claim_that_it_was_removed_while_it_has_a_leader() -> None:
    """A member with outdated data may wrongly respond that an agent was removed from the cluster. The agent shows this
    response as a problem only while it cannot reach a leader."""
    world = formed_cluster(52, 3)
    host = follower(world)
    refusal = JoinResponded("elsewhere", 1, messages.Refused("it was removed from this cluster"))
    host.give(refusal)
    assert standing(host).why_not_ready() is None
    leader = led(world)
    world.split([host])
    world.run_for(5)
    host.give(refusal)
    assert standing(host).why_not_ready() == "a member refuses this agent: it was removed from this cluster"
    world.heal()
    world.run_for(3)
    assert world.leader() is leader
    assert standing(host).why_not_ready() is None
    assert forwarder_of(host).where()


def test_a_leader_that_leaves_hands_over_first() -> None:
    """The leader is removed from the cluster. Another voter takes over, and no run is delayed by 0.3 s or more."""
    world = formed_cluster(50, 4)
    leaving = led(world)
    put(world, "tick", tags={"at": str(follower(world).number)})
    world.run_for(3)
    ask(world, commands.RemoveMember(leaving.name))
    world.run_for(20)
    leader = led(world)
    assert leader is not leaving
    assert leader.agent.state.member_of(leaving.node_id) is None
    assert len(leader.agent.ledger.voters) == 3
    checked_rosters(world)
    leaving.crash()
    at_end(world, restart=False)
    assert max(world.late_us.values()) < 300_000


def hand_overs(world: Cluster) -> list[int]:
    """Cluster times of the hand-overs in the log."""
    log = led(world).disk.log
    found = (entries.decode(log[index].body) for index in sorted(log))
    return [entry.cluster_us for entry in found if isinstance(entry, entries.HandOver)]


def test_a_voter_of_higher_priority_becomes_the_leader() -> None:
    """The hand-over comes 30 s after the voter has joined, and ticks stay on time."""
    world = Cluster(26)
    for priority in (100, 100, 200):
        world.add(priority=priority)
    favoured = world.hosts[2]
    for host in world.hosts[:2]:
        host.start()
    world.run_for(4)
    favoured.start()
    started_us = world.now_us
    voters_are(world, 3)
    put(world, "tick", tags={"role": "web:1"})
    assert world.run_until(lambda: world.leader() is favoured, 32), "no hand-over"
    assert 30 <= (world.now_us - started_us) / SECOND_US <= 31.5  # joining, and the leader's periodic check
    assert len(hand_overs(world)) == 1
    at_end(world)
    assert max(world.late_us.values()) < 300_000, "the old leader stopped first, and ticks were armed"


@pytest.mark.slow
def test_an_agent_that_keeps_restarting_is_made_the_leader_at_most_every_five_minutes() -> None:
    """The agent with the highest priority restarts every 45 s. The current leader hands over to it once, and then waits
    five minutes before it does so again."""
    world = Cluster(27)
    for priority in (100, 100, 200):
        world.add(priority=priority)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    favoured = world.hosts[2]
    for _ in range(7):
        favoured.crash()
        world.run_for(5)
        favoured.start()
        world.run_for(40)
    assert len(hand_overs(world)) == 1, "15: one hand-over is expected within the hold-down"
    assert world.run_until(lambda: world.leader() is favoured, 30), "no hand-over after the hold-down"
    first_us, second_us = hand_overs(world)
    assert 300 <= (second_us - first_us) / SECOND_US <= 301
    at_end(world)


def elect_unknown_leader(world: Cluster, cut_off: Host) -> list[Host]:
    """While one agent is cut off, add two voters and make one of them the leader. Discovery between them and the
    isolated agent is blocked, as on a network without multicast. Returns the two new voters."""
    world.split([cut_off])
    world.run_for(2)
    new = [world.add({"role": "web"}, priority=200) for _ in range(2)]
    strangers = {one.name for one in new}

    def tap(host: Host, effect: effects.Effect) -> bool:
        ends = {host.name, effect.host} if isinstance(effect, effects.SendJoinRequest) else set()
        return cut_off.name in ends and bool(strangers & ends)

    world.tap = tap
    for host in new:
        host.start()

    def five() -> bool:
        leader = world.leader()
        return leader is not None and len(leader.agent.ledger.voters) == 5

    assert world.run_until(five, 60), world.describe()
    led(world).pause(3 * SECOND_US)
    world.run_for(5)
    assert led(world) in new
    return new


def test_a_returning_voter_finds_a_leader_that_joined_while_the_voter_was_offline() -> None:
    """A voter is cut off while a machine that it does not know becomes the leader. When the voter returns, the members
    that it knows send it the current member list. It then finds the new leader."""
    world = formed_cluster(4)
    cut_off = follower(world)
    elect_unknown_leader(world, cut_off)
    # A member list does not change who votes. The voter learns that only from the log.
    voters, last_index = cut_off.agent.ledger.voters, cut_off.agent.ledger.last_index
    news_times: dict[str, list[int]] = {}

    def hold(source: Host, target: Host, message: messages.Message) -> bool:
        is_behind = cut_off.agent.ledger.last_index == last_index
        if isinstance(message, messages.RosterNews) and target is cut_off and is_behind:
            news_times.setdefault(source.name, []).append(world.now_us)
            assert cut_off.agent.ledger.voters == voters, "hearsay changes who votes"
        return False

    world.hold = hold
    world.tap = lambda _host, effect: isinstance(
        effect, effects.SendJoinRequest
    )  # agents send no join requests to members that they hear
    world.heal()
    assert world.run_until(lambda: cut_off.agent.leader == led(world).node_id, 4), world.describe()
    assert news_times.keys() & {host.name for host in world.hosts[:3]}, "none of those that it knows tells it"
    for times in news_times.values():
        assert all(later - earlier >= 0.99 * SECOND_US for earlier, later in pairwise(times)), "once a second by each"
    at_end(world)
    assert cut_off.agent.ledger.voters == led(world).agent.ledger.voters


@pytest.mark.slow
def test_a_returning_worker_finds_the_new_leader_by_asking_another_worker() -> None:
    """A worker returns, and can reach none of the voters that it knew. It sends a join request to another worker, and
    learns of the new leader from the response."""
    world = formed_cluster(4)
    old = list(world.hosts)
    cut_off, near = (world.add({"role": role}, can_vote=False) for role in ("cut off", "near"))
    for host in (cut_off, near):
        host.start()
    voters_are(world, 3)
    world.run_for(2)
    world.lasts_us = 1000
    uid = put(world, "there", tags={"role": "cut off"})
    elect_unknown_leader(world, cut_off)
    world.heal()
    world.cuts |= {pair for host in old for pair in ((cut_off, host), (host, cut_off))}
    assert world.run_until(lambda: cut_off.agent.leader == led(world).node_id, 30), world.describe()
    world.run_for(10)
    works(world, uid)
    at_end(world)
