"""Writes that arrive together share a disk write and an Append, and followers learn of their commit promptly."""

from __future__ import annotations

import pytest

from meshcron.core import effects, events
from meshcron.domain import commands
from meshcron.domain.model import Job
from meshcron.errors import Conflict, NotLeader, UnknownJob
from meshcron.formats.ledger_messages import Append, Appended
from meshcron.formats.messages import Message
from meshcron.formats.rows import LogRow
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import at_end, formed_cluster, led, put, runs_of

both_ledgers = pytest.mark.parametrize("on_etcd", [False, True], ids=["embedded", "etcd"])


def edit(name: str, command: str = "true") -> commands.PutJob:
    return commands.PutJob(Job(name=name, schedule="@every 1h", command=command))


def at_rest(*, on_etcd: bool = False) -> tuple[Cluster, Host, list[Host]]:
    """A cluster of three voters in which nothing is in flight, its leader, and its followers."""
    world = formed_cluster(81, on_etcd=on_etcd)
    put(world, "first", "@manually")  # the first job may raise the protocol
    world.run_for(2)
    leader = led(world)
    return world, leader, [host for host in world.hosts if host is not leader]


def record(world: Cluster, host: Host) -> list[effects.Effect]:
    """Return a list that collects the host's effects from now on."""
    seen: list[effects.Effect] = []

    def tap(source: Host, effect: effects.Effect) -> bool:
        if source is host:
            seen.append(effect)
        return False

    world.tap = tap
    return seen


def appends(seen: list[effects.Effect], to: Host) -> list[Append]:
    sent = [one.message for one in seen if isinstance(one, effects.Send) and one.to == to.node_id]
    return [one for one in sent if isinstance(one, Append)]


def responses(world: Cluster, calls: list[str]) -> list[commands.JobResponse]:
    found = [world.answers[call] for call in calls]
    assert all(isinstance(one, commands.JobResponse) for one in found), found
    return [one for one in found if isinstance(one, commands.JobResponse)]


@both_ledgers
def test_a_batch_of_requests_needs_one_disk_write_and_one_message_per_follower(on_etcd: bool) -> None:
    """Creating ten jobs in one batch takes one write to the leader's log, one message to each follower, and on etcd one
    request."""
    world, leader, followers = at_rest(on_etcd=on_etcd)
    world.use_tcp()  # otherwise an empty Append can overtake the entries, which are then sent again
    seen, names = record(world, leader), [f"job{at}" for at in range(10)]
    calls = world.ask_together(*((edit(name), "") for name in names))
    world.run_for(0.5)
    logged = [sum(isinstance(row, LogRow) for row in one.rows) for one in seen if isinstance(one, effects.Persist)]
    assert [count for count in logged if count] == [10]
    assert [[len(one.heads) for one in appends(seen, host) if one.heads] for host in followers] == [[10], [10]]
    assert [len(one.rows) for one in seen if isinstance(one, effects.WriteEtcd) and one.rows] == [10] * on_etcd
    assert [one.view.job.name for one in responses(world, calls)] == names
    at_end(world)


@both_ledgers
def test_conflicting_requests_in_a_batch_behave_as_if_they_were_sent_one_by_one(on_etcd: bool) -> None:
    """Of two edits of one job, the later wins. Two requests with the same idempotency key start one run. A failing
    request does not affect the others."""
    world, leader, _ = at_rest(on_etcd=on_etcd)
    allow, forbid = put(world, "allow", "@every 1h"), put(world, "forbid", "@every 1h", concurrency="forbid")
    first, unknown, second, *runs, started, overlapping = world.ask_together(
        (edit("job", "first"), ""),
        (commands.RunJob("missing"), ""),
        (edit("job", "second"), ""),
        (commands.RunJob("allow"), "key"),
        (commands.RunJob("allow"), "key"),
        (commands.RunJob("allow"), ""),
        (commands.RunJob("forbid"), ""),
        (commands.RunJob("forbid"), ""),
    )
    world.run_for(3)
    edits = responses(world, [first, second])
    assert [one.view.job.command for one in edits] == ["first", "second"]
    assert edits[0].view.revision < edits[1].view.revision
    assert leader.agent.state.jobs[edits[0].view.uid].job.command == "second"
    keyed, repeated, other, only = (one.run_id for one in responses(world, [*runs, started]))
    assert keyed == repeated != other
    assert sorted(one.run_id for one in runs_of(world, allow)) == sorted([keyed, other] * 3)
    assert {one.run_id for one in runs_of(world, forbid)} == {only}
    assert [type(world.answers[call]) for call in (unknown, overlapping)] == [UnknownJob, Conflict]
    at_end(world)


def test_a_follower_rejects_every_write_request_in_a_batch() -> None:
    """Only the leader accepts writes. A follower responds with `NotLeader` to each request in the batch, so that no
    client is left waiting."""
    world, _, (follower, _) = at_rest()
    follower.give(events.ProposedBatch((events.Proposed("one", edit("one")), events.Proposed("two", edit("two")))))
    assert [type(world.answers[call]) for call in ("one", "two")] == [NotLeader, NotLeader]


def test_a_follower_is_told_of_a_commit_only_after_it_acknowledges_the_previous_message() -> None:
    """An entry is committed before a slow follower has acknowledged it. The leader tells that follower of the commit as
    soon as the acknowledgement arrives, and not earlier."""
    world, leader, (slow, _) = at_rest()
    seen, held = record(world, leader), list[Message]()
    while not appends(seen, slow):
        world.run_for(0.001)
    world.run_for(0.01)  # the next heartbeat is now 90 ms away
    seen.clear()

    def hold(source: Host, _target: Host, message: Message) -> bool:
        is_response = source is slow and isinstance(message, Appended)
        held.extend([message] * is_response)
        return is_response

    world.hold = hold
    before = leader.agent.ledger.commit_index
    call = world.ask(edit("job"))
    world.run_for(0.05)
    assert responses(world, [call])
    assert [(len(one.heads), one.commit_index) for one in appends(seen, slow)] == [(1, before)]
    seen.clear()
    (response,) = held
    leader.give(events.MessageReceived(slow.node_id, response))
    assert [(len(one.heads), one.commit_index) for one in appends(seen, slow)] == [(0, before + 1)]


def test_a_follower_learns_of_a_commit_from_a_heartbeat_if_its_acknowledgement_is_lost() -> None:
    """A follower applies a committed entry although its acknowledgement never reaches the leader."""
    world, _, (mute, _) = at_rest()
    world.hold = lambda source, _target, message: source is mute and isinstance(message, Appended)
    world.ask(edit("job"))
    assert world.run_until(lambda: mute.agent.state.named("job") is not None, 0.15)
