"""Agents whose data directory was copied to another machine, or rolled back to an earlier state."""

from __future__ import annotations

import copy

import pytest

from meshcron.core import effects
from meshcron.core.events import JoinResponded, Proposed
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from meshcron.formats import ledger_messages, messages
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    armed_at,
    at_end,
    follower,
    formed_cluster,
    led,
    member_of,
    put,
    runs_of,
    voters_are,
)


def test_a_follower_whose_disk_was_rolled_back_loses_its_vote() -> None:
    """The follower had acknowledged a committed write that its disk no longer has. The leader detects this, and the
    follower rejoins under a new node id, so its vote cannot elect a leader that lacks the write."""
    world = formed_cluster(61)
    leader, forgetful, behind = led(world), follower(world), follower(world, 1)
    world.run_for(1)
    before, old_id = copy.deepcopy(forgetful.disk), forgetful.node_id

    def tap(_host: Host, effect: effects.Effect) -> bool:
        if not isinstance(effect, effects.Send) or effect.to != behind.node_id:
            return False
        return isinstance(effect.message, ledger_messages.Append) and bool(effect.message.heads)

    world.tap = tap
    put(world, "kept", tags={"at": str(leader.number)})  # no execution stays open on an offline machine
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


def test_a_voter_that_kept_its_node_id_but_lost_its_data_is_refused() -> None:
    """A voter acknowledges a committed write, and then loses everything but its node id. Together with a restarted
    voter that lacks the write, it could elect a leader without that write. It is refused with a reason until it has a
    new identity."""
    world = formed_cluster(61)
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


def test_delayed_acknowledgements_are_not_mistaken_for_data_loss() -> None:
    """A follower's old acknowledgements arrive after newer ones, and also after its restart. The follower stays a
    voter."""
    world = formed_cluster(62)
    slow = follower(world)
    put(world, "tick", tags={"role": "web:1"})
    held: list[ledger_messages.Appended] = []

    def hold(source: Host, _target: Host, message: messages.Message) -> bool:
        if source is not slow or not isinstance(message, ledger_messages.Appended) or world.random.random() < 0.5:
            return False
        held.append(message)
        return True

    world.hold = hold
    for _ in range(6):
        world.run_for(2)
        world.release()
    slow.crash()
    slow.start()
    world.run_for(1)
    world.release()
    assert len(held) > 50
    at_end(world)
    assert slow.node_id in led(world).agent.ledger.voters


def original_and_copy(seed: int) -> tuple[Cluster, Host, Host]:
    """Return a cluster of three voters, a follower that runs a job each second, and a spare machine for a copy of that
    follower's data directory."""
    world = formed_cluster(seed)
    original = follower(world)
    put(world, "tick", tags={"at": str(original.number)}, concurrency="allow")
    copied = world.add({"role": "web", "at": str(original.number)})
    world.run_for(3)
    return world, original, copied


def copy_is_refused(world: Cluster, copied: Host) -> None:
    """Assert that the copied agent exits and raises an alarm. The simulator checks that nothing started twice."""
    assert world.run_until(lambda: not copied.is_up, 8), "two run under one node id"
    assert world.alarms["copy"]
    world.hosts.remove(copied)
    world.run_for(3)
    at_end(world)


def test_a_copy_of_a_running_agent_is_refused() -> None:
    """A second agent starts on a copy of a member's data directory. This looks like a restart of the member, but the
    original still sends heartbeats, so the copy is refused."""
    world, original, copied = original_and_copy(64)
    copied.copy_of(original)
    copied.start()
    copy_is_refused(world, copied)
    assert original.is_up


def test_a_copy_of_a_stopped_agent_is_refused_if_the_original_starts_first() -> None:
    """The data directory of a stopped agent is copied, and both agents are started. They have the same start number, so
    the cluster refuses the later one."""
    world, original, copied = original_and_copy(65)
    original.crash()
    copied.copy_of(original)
    original.start()
    world.run_for(3)
    copied.start()
    copy_is_refused(world, copied)
    assert original.is_up


def test_an_agent_whose_data_directory_was_rolled_back_is_refused() -> None:
    """An agent restarts from an old copy of its data directory. Its join request then has a lower start number than the
    cluster has already seen, so it is refused."""
    world, original, _ = original_and_copy(66)
    before, starts = copy.deepcopy(original.disk), original.starts_taken
    for _ in range(2):
        original.crash()
        original.start()
        world.run_for(2)
    original.starts_taken = starts
    original.roll_back(before)
    # An ordinary message with a lower number could just be delayed. A join request proves the rollback, because it
    # echoes a fresh response of the join port.
    assert world.run_until(lambda: not original.is_up, 8), "a lower start number is taken in"
    assert world.alarms["copy"]


def test_a_copy_of_an_agent_exits_even_if_one_member_admitted_it_by_mistake() -> None:
    """A second agent runs on a copy of a worker's data. One member has lost contact with the original, and admits the
    copy. The other members refuse the copy, so it exits."""
    world = formed_cluster(67)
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


def test_an_agent_that_restarts_at_once_is_not_mistaken_for_a_copy() -> None:
    """After a power cut, the other members have not noticed that the old process ended. The new process is admitted
    after a short wait, without an alarm."""
    world = formed_cluster(67)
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


def subscribe_without_admission(copied: Host, leader: Host) -> None:
    """Give the copied agent the members' addresses, so that it receives their published messages without being
    admitted."""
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


def test_a_copy_of_an_agent_rejects_orders_that_are_meant_for_the_original() -> None:
    """A second agent runs on a copy of a member's data, and receives the leader's broadcast orders. Each order names
    the agent process that it is for, so the copy rejects them all."""
    world = formed_cluster(68)
    original, leader = follower(world), led(world)
    copied = world.add({"role": "web"})
    copied.copy_of(original)
    copied.start()
    put(world, "everywhere", concurrency="allow")
    subscribe_without_admission(copied, leader)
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


def test_a_copy_of_an_agent_does_not_start_the_runs_dispatched_to_the_original() -> None:
    """A data directory is copied while it holds orders for upcoming runs. The agent on the copy needs the leader to
    confirm those orders, which never happens. Each run starts only once."""
    world, original, copied = original_and_copy(69)
    assert world.run_until(lambda: len(armed_at(original)) > 1, 3)
    copied.copy_of(original)
    armed = armed_at(copied)
    copied.start()
    subscribe_without_admission(copied, led(world))
    assert world.run_until(lambda: copied.agent.clock.running, 1), "it hears nobody"
    world.run_for(5)
    assert all(world.starts[one] == 1 for one in armed)
    copied.crash()
    world.hosts.remove(copied)
    at_end(world)


@pytest.mark.parametrize("hosts", [1, 3])
def test_a_dispatched_run_starts_on_time_even_if_its_agent_restarts_just_before(hosts: int) -> None:
    """An agent accepts an order, and restarts before the run is due. The leader sends the order again as soon as it
    learns of the restart, so the run is less than 50 ms late."""
    world = formed_cluster(70, hosts)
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


@pytest.mark.parametrize("offline_s", [4.2, 9])
def test_a_dispatched_run_is_skipped_if_its_agent_is_down_until_after_the_start_deadline(offline_s: float) -> None:
    """An agent accepts an order and then crashes. It restarts after the start deadline, so the run never starts and is
    recorded as skipped."""
    world = formed_cluster(71)
    target = follower(world)
    uid = put(world, "tick", "*/30 * * * * *", tags={"at": str(target.number)}, start_deadline_us=2 * SECOND_US)
    assert world.run_until(lambda: bool(armed_at(target)), 31)
    (armed,) = armed_at(target)
    world.run_for(1.5)
    target.crash()
    # Meanwhile the leader either repeats the order, or records it as lost.
    world.run_for(offline_s)
    target.start()
    world.run_for(3)
    (record,) = [one for one in runs_of(world, uid) if one.id == armed]
    assert record.status is Status.SKIPPED
    assert record.reason.startswith("agent down for longer than start_deadline (2 s)")
    assert armed not in world.starts
    at_end(world)


@pytest.mark.slow
def test_a_voter_that_was_cut_off_during_a_cluster_merge_joins_the_merged_cluster() -> None:
    """A voter is cut off from the network while the rest of its cluster merges into another one. Its old cluster has no
    leader left to tell it. It still joins the merged cluster when the network returns."""
    world = formed_cluster(69)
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
