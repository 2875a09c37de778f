"""Data directories that were copied, or restored to an earlier state."""

from __future__ import annotations

import copy

import pytest

from meshcron.core import effects
from meshcron.core.events import JoinResponded, Proposed
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from meshcron.formats import ledger_messages, messages
from tests.simulation.cluster import Cluster, Host
from tests.simulation.scenes import (
    armed_at,
    at_end,
    follower,
    grown,
    led,
    member_of,
    put,
    runs_of,
    voters_are,
)


def test_a_follower_whose_disk_went_back_votes_no_more() -> None:
    """It had acknowledged a write that is committed with its copy. The leader finds out and tells it: it sets its
    database aside and is a newcomer, so that nobody who lacks the write can be elected with its vote."""
    world = grown(61)
    leader, forgetful, behind = led(world), follower(world), follower(world, 1)
    world.run_for(1)
    before, old_id = copy.deepcopy(forgetful.disk), forgetful.node_id

    def tap(_host: Host, effect: effects.Effect) -> bool:
        if not isinstance(effect, effects.Send) or effect.to != behind.node_id:
            return False
        return isinstance(effect.message, ledger_messages.Append) and bool(effect.message.heads)

    world.tap = tap
    put(world, "kept", tags={"at": str(leader.number)})  # nothing is open for long on whoever is gone
    world.run_for(0.3)
    forgetful.roll_back(before)
    world.run_for(3)  # it is admitted once its earlier process counts as silent
    assert led(world) is leader
    leader.crash()
    world.tap = None
    world.run_for(8)
    assert world.leader() is None, "one of three voters is left, and it lacks what was promised"
    assert forgetful.node_id != old_id
    leader.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(forgetful.node_id) is not None, 60)
    assert led(world).agent.state.job_view("kept") is not None
    assert not member_of(led(world), forgetful.node_id).voter
    assert world.alarms["amnesia"] == 2, "the leader says so, and the agent itself"
    at_end(world)


def test_a_voter_that_has_its_identity_alone_is_let_in_by_nobody() -> None:
    """It had acknowledged a write that is committed with its copy. Its disk then lost all but who it is, and the other
    one, which lacks the write, has started since and remembers nothing of its starts: together they would elect a
    leader without the write. It is refused, and told why, until the machine has a new disk."""
    world = grown(61)
    leader, forgetful, behind = led(world), follower(world), follower(world, 1)
    world.run_for(1)

    def tap(_host: Host, effect: effects.Effect) -> bool:
        if not isinstance(effect, effects.Send) or effect.to != behind.node_id:
            return False
        return isinstance(effect.message, ledger_messages.Append) and bool(effect.message.heads)

    world.tap = tap
    put(world, "kept", tags={"at": str(leader.number)})
    world.run_for(0.3)
    world.tap = None
    for host in (leader, forgetful, behind):
        host.crash()
    old_id = forgetful.node_id
    forgetful.wipe()
    forgetful.node_id = old_id
    behind.start()
    world.run_for(2)
    forgetful.start()
    world.run_for(20)
    assert world.leader() is None, "one of three voters is left, and it lacks what was promised"
    assert "has lost its data" in forgetful.agent.refused
    forgetful.crash()
    forgetful.wipe()
    forgetful.start()
    leader.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(forgetful.node_id) is not None, 60)
    assert led(world).agent.state.job_view("kept") is not None
    at_end(world)


def test_late_answers_accuse_nobody() -> None:
    """What a follower answered before it acknowledged more arrives after it, and again in its next session."""
    world = grown(62)
    slow = follower(world)
    put(world, "tick", tags={"role": "web:1"})
    hung: list[ledger_messages.Appended] = []

    def hold(source: Host, _target: Host, message: messages.Message) -> bool:
        if source is not slow or not isinstance(message, ledger_messages.Appended) or world.random.random() < 0.5:
            return False
        hung.append(message)
        return True

    world.hold = hold
    for _ in range(6):
        world.run_for(2)
        world.release()
    slow.crash()
    slow.start()
    world.run_for(1)
    world.release()
    assert len(hung) > 50
    at_end(world)
    assert slow.node_id in led(world).agent.ledger.voters


def original_and_copy(seed: int) -> tuple[Cluster, Host, Host]:
    """Three voters with a tick on one of them, and a fourth machine that will have a copy of that one's directory."""
    world = grown(seed)
    original = follower(world)
    put(world, "tick", tags={"at": str(original.number)}, concurrency="allow")
    copied = world.add({"role": "web", "at": str(original.number)})
    world.run_for(3)
    return world, original, copied


def copy_is_refused(world: Cluster, copied: Host) -> None:
    """It ends, both sides say so, and nothing was started twice (the simulator's own check)."""
    assert world.run_until(lambda: not copied.is_up, 8), "two run under one node id"
    assert world.alarms["copy"]
    world.hosts.remove(copied)
    world.run_for(3)
    at_end(world)


def test_a_copy_made_while_its_agent_runs_is_refused() -> None:
    """It has the next start number, as after a restart; but the earlier start is heard on and on."""
    world, original, copied = original_and_copy(64)
    copied.copy_of(original)
    copied.start()
    copy_is_refused(world, copied)
    assert original.is_up


def test_two_starts_with_one_number_are_two_copies() -> None:
    """Copied while nobody ran there: the one that comes later is refused at once."""
    world, original, copied = original_and_copy(65)
    original.crash()
    copied.copy_of(original)
    original.start()
    world.run_for(3)
    copied.start()
    copy_is_refused(world, copied)
    assert original.is_up


def test_a_directory_put_back_to_an_earlier_day_is_refused() -> None:
    """Its start number falls. A message may be old; a Hello that repeats what the gate just said is not."""
    world, original, _ = original_and_copy(66)
    before, starts = copy.deepcopy(original.disk), original.starts_taken
    for _ in range(2):
        original.crash()
        original.start()
        world.run_for(2)
    original.starts_taken = starts
    original.roll_back(before)
    assert world.run_until(lambda: not original.is_up, 8), "a lower start number is taken in"
    assert world.alarms["copy"]


def test_a_copy_that_one_member_has_welcomed_is_still_refused_by_the_others() -> None:
    """That member missed the original's heartbeats for a moment. The copy keeps asking those who suspect it."""
    world = grown(67)
    original = world.add(can_vote=False)
    original.start()
    voters_are(world, 3)
    world.run_for(3)
    lenient, copied = follower(world), world.add(can_vote=False)
    world.cuts.add((original, lenient))
    world.run_for(1.5)
    copied.copy_of(original)
    world.tap = lambda host, effect: host is lenient and isinstance(effect, effects.Connect) and copied.is_up
    copied.start()
    assert world.run_until(lambda: bool(copied.agent.cluster), 1)
    world.cuts.clear()
    assert world.run_until(lambda: not copied.is_up, 10)
    assert original.is_up


def test_an_agent_that_starts_again_at_once_is_no_copy() -> None:
    """Nobody has noticed that its last start ended: it waits for a second, and is let in."""
    world = grown(67)
    again = follower(world)
    put(world, "tick", tags={"at": str(again.number)}, concurrency="allow")
    for _ in range(3):
        again._agent = None  # no connection is seen to close: its machine lost power
        again.incarnation += 1
        world.run_for(0.1)
        again.start()
        world.run_for(4)
        assert led(world).agent.is_heard(again.node_id, led(world).now())
    assert not world.alarms["copy"]
    at_end(world)


def let_hear(copied: Host, leader: Host) -> None:
    """Nobody lets it in, but it knows where the others are, and hears what they publish."""
    world = leader.world
    world.cuts |= {(copied, host) for host in world.hosts if host is not copied}
    welcome = messages.Welcome(
        profile=leader.agent.known.profile(),
        cluster=leader.agent.cluster,
        generation=0,
        roster_index=leader.agent.state.roster_index + 1,
        members=leader.agent.roster(),
        leader=leader.node_id,
    )
    copied.give(JoinResponded(leader.endpoint.host, leader.endpoint.gate_port, welcome))


def test_a_copy_that_hears_the_orders_obeys_none() -> None:
    """Nobody lets it in, but it knows where the others are and hears what they publish: an order names the start of the
    agent that it is for."""
    world = grown(68)
    original, leader = follower(world), led(world)
    copied = world.add({"role": "web"})
    copied.copy_of(original)
    copied.start()
    put(world, "everywhere", concurrency="allow")
    let_hear(copied, leader)
    before = len(world.starts)
    heard: list[messages.Ack] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        if host is copied and isinstance(effect, effects.Send) and isinstance(effect.message, messages.RunAck):
            heard.extend(effect.message.acks)
        return False

    world.tap = tap
    world.run_for(5)
    assert heard, "it heard no order"
    assert {ack.state for ack in heard} == {"not_now"}, "the copy takes orders that are not for it"
    assert len(world.starts) > before
    copied.crash()
    world.hosts.remove(copied)
    at_end(world)


def test_a_copy_made_while_orders_are_armed_starts_none_of_them() -> None:
    """They stand in it as accepted, and the leader's stamps tell it when: but it is not its start that is asked."""
    world, original, copied = original_and_copy(69)
    assert world.run_until(lambda: len(armed_at(original)) > 1, 3)
    copied.copy_of(original)
    armed = armed_at(copied)
    copied.start()
    let_hear(copied, led(world))
    assert world.run_until(lambda: copied.agent.clock.running, 1), "it hears nobody"
    world.run_for(5)
    assert all(world.starts[one] == 1 for one in armed)
    copied.crash()
    world.hosts.remove(copied)
    at_end(world)


@pytest.mark.parametrize("hosts", [1, 3])
def test_an_agent_that_starts_anew_fires_what_it_had_accepted_on_time(hosts: int) -> None:
    """The leader asks its new start once it hears of it; one that is alone asks itself."""
    world = grown(70, hosts)
    target = led(world) if hosts == 1 else follower(world)
    put(world, "tick", "*/5 * * * * *", tags={"at": str(target.number)}, concurrency="allow")
    world.run_for(6)
    for _ in range(3):
        assert world.run_until(lambda: not armed_at(target), 6)
        assert world.run_until(lambda: bool(armed_at(target)), 6)  # seconds ahead
        armed = armed_at(target)
        target.crash()
        world.run_for(0.5)
        target.start()
        world.run_for(4)
        assert all(world.late_us[one] < 50_000 for one in armed), "late"
    at_end(world)


@pytest.mark.parametrize("away_s", [4.2, 9])
def test_an_agent_that_comes_back_too_late_for_what_it_had_accepted_says_so(away_s: float) -> None:
    """After start_by nothing is fired, asked again or not; also where it was recorded as lost meanwhile."""
    world = grown(71, unasked=2)
    target = follower(world)
    uid = put(world, "tick", "*/30 * * * * *", tags={"at": str(target.number)}, start_deadline_us=2 * SECOND_US)
    assert world.run_until(lambda: bool(armed_at(target)), 31)
    (armed,) = armed_at(target)
    world.run_for(1.5)
    target.crash()
    world.run_for(away_s)
    target.start()
    world.run_for(3)
    (record,) = [one for one in runs_of(world, uid) if one.id == armed]
    assert (record.status, record.reason[:24]) == (Status.SKIPPED, "late: the agent was away")
    assert armed not in world.starts
    at_end(world)


@pytest.mark.slow
def test_a_voter_cut_off_while_its_cluster_dissolved_follows_it() -> None:
    """The others are gone under new node ids, and nobody is left to lead or to tell it."""
    world = grown(69)
    cut_off = follower(world)
    world.split([cut_off])
    used = world.add()
    world.cuts |= {pair for host in world.hosts for pair in ((host, used), (used, host))}
    used.start()
    world.run_for(5)
    used.give(Proposed("put", commands.PutJob(Job(name="mine", schedule="@every 1h", command="true"))))
    world.run_for(1)
    gone = cut_off.agent.cluster
    world.cuts = {pair for pair in world.cuts if cut_off in pair}
    world.run_for(20)
    assert gone not in {host.agent.cluster for host in world.hosts if host is not cut_off}
    assert cut_off.agent.cluster == gone
    world.heal()
    world.run_for(45)
    assert {host.agent.cluster for host in world.hosts} == {used.agent.cluster}
    assert len(led(world).agent.state.members) == 4
    at_end(world)
