"""Crashes and concurrent changes at the instant when a run or a write is decided."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

import msgspec
import pytest

from meshcron.core import effects
from meshcron.core.ledger.raft.ledger import RaftLedger
from meshcron.core.turn import Turn
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status, Token
from meshcron.errors import Conflict, OutcomeUnknown, UnknownJob
from meshcron.formats import entries, messages
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.invariants import check_bounds, check_replay, check_same_everywhere
from tests.simulation.scenes import (
    ask,
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    once,
    put,
    recover,
    run_now,
    runs_of,
    voters_are,
)


def test_a_run_survives_the_crash_of_both_its_agent_and_the_leader() -> None:
    """The next leader repeats the order. The restarted agent knows the execution and adopts its process, so it runs
    once."""
    world = formed_cluster(46)
    target = follower(world)
    uid = put(world, "long", "@every 1h", tags={"at": str(target.number)})
    world.lasts_us = 6 * SECOND_US
    run_now(world, "long")
    assert world.run_until(lambda: bool(target.processes), 2)
    world.run_for(0.5)
    old = led(world)
    target.crash()
    old.crash()
    world.run_for(0.2)
    target.start()
    world.run_for(4)
    assert led(world) is not old
    world.run_for(6)
    assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS]
    assert list(world.starts.values()) == [1]
    at_end(world)


@pytest.mark.parametrize("what", ["job", "pause", "member"])
def test_a_confirmed_write_survives_an_immediate_crash_of_the_leader(what: str) -> None:
    """The leader confirms a write to a client, crashes at once, and restarts. It must still have that write."""
    world = formed_cluster(54)
    put(world, "tick", "@every 1h")
    old = led(world)
    wanted: dict[str, commands.Command] = {
        "job": commands.PutJob(Job(name="tick", schedule="@every 2h", command="true")),
        "pause": commands.SetPaused(paused=True),
        "member": commands.RemoveMember(follower(world).node_id),
    }

    def tap(host: Host, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.Respond):
            world.later(1, host.crash)
            world.later(2, host.start)
            world.tap = None
        return False

    world.tap = tap
    response = ask(world, wanted[what])
    assert not isinstance(response, Exception), response
    assert old.starts_taken == 2
    world.run_for(1)
    at_end(world)


def test_the_state_on_every_disk_matches_the_state_in_memory() -> None:
    """The test adds a job and a token, starts a run, and pauses the cluster. What each agent has stored must then equal
    the leader's state in memory."""
    world = formed_cluster(55)
    put(world, "tick")
    token = Token(id="t1", name="somebody", role="admin", sha256="0" * 64, created_wall_us=1)
    for command in (commands.PutToken(token), commands.SetPaused(paused=True), commands.RunJob("tick")):
        call = world.ask(command, key=type(command).__name__)
        assert world.run_until(lambda call=call: call in world.answers, 5), "no answer to a write"  # type: ignore[misc]
        assert not isinstance(world.answers[call], Exception), world.answers[call]
    world.run_for(2)
    leader = led(world)
    state = leader.agent.state
    assert state.paused
    assert state.calls.keys() == {"PutToken", "SetPaused", "RunJob"}
    check_same_everywhere(world, leader)
    check_replay(leader)


def at_rest(seed: int) -> Cluster:
    """Return a paused cluster whose runs have ended and whose start windows have expired."""
    world = formed_cluster(seed)
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 4 * SECOND_US):
        put(world, "tick", start_deadline_us=2 * SECOND_US)
        world.run_for(3)
        ask(world, commands.SetPaused(paused=True))
        world.run_for(7)
        check_bounds(world)
    return world


def test_agents_forget_a_finished_execution_once_it_is_too_old_to_be_started_again() -> None:
    """An agent remembers each execution so that it never starts it twice. Once that is no longer possible, neither the
    agent nor the leader's queues may keep anything about the execution."""
    world = at_rest(56)
    assert len(world.starts) > 6
    assert not any(host.agent.runner._seen for host in world.hosts)


@pytest.mark.parametrize("what", ["pending", "resend", "unsent"])
def test_the_simulator_detects_leftovers_in_the_dispatch_queues_of_the_leader(what: str) -> None:
    """Once all runs have ended, the leader must have no orders left to send (invariant 17). The test puts an order into
    one of the leader's queues, and expects the simulator's check to fail."""
    world = at_rest(57)
    term = led(world).agent.leadership.term
    assert term is not None
    left: dict[str, Any] = {"pending": {("x", False): None}, "resend": [(0, "x", False)], "unsent": ["x"]}
    setattr(term._dispatch, f"_{what}", left[what])
    with pytest.raises(AssertionError, match=r"17: the leader host\d still waits"):
        check_bounds(world)


def test_the_second_of_two_simultaneous_manual_runs_is_refused_if_overlaps_are_forbidden() -> None:
    """A job has `concurrency: forbid`. Two requests to run it both reach the log before either is applied. Only the
    first starts a run, and the second gets a conflict error."""
    world = formed_cluster(47)
    put(world, "alone", "@every 1h", tags={"role": "web:1"}, concurrency="forbid")
    calls = [world.ask(commands.RunJob("alone")) for _ in range(2)]
    world.run_for(2)
    first, second = (world.answers[call] for call in calls)
    assert isinstance(first, commands.JobResponse)
    assert isinstance(second, Conflict)
    assert len(world.starts) == 1
    at_end(world)


def test_a_job_that_forbids_overlaps_starts_again_only_after_its_unreachable_run_is_marked_lost() -> None:
    """A machine is cut off while it runs a job, and the next run later starts on another machine. The first run is
    still going, so it must be recorded as `lost`. Any other status would claim that it has ended."""
    world = formed_cluster(53)
    workers = [world.add({"role": "db"}, can_vote=False) for _ in range(2)]
    for worker in workers:
        worker.start()
    voters_are(world, 3)
    world.lasts_us = 20 * SECOND_US
    more = {"tags": {"role": "db:1"}, "concurrency": "forbid", "start_deadline_us": SECOND_US}
    uid = put(world, "alone", "*/3 * * * * *", **more)
    assert world.run_until(lambda: any(worker.processes for worker in workers), 5)
    isolated = next(worker for worker in workers if worker.processes)
    world.split([isolated], [host for host in world.hosts if host is not isolated])
    assert world.run_until(lambda: all(worker.processes for worker in workers), 15), "the job waits for a lost run"
    first = min((one for one in runs_of(world, uid) if one.node_id), key=lambda one: one.index)
    assert (first.status, first.node_id) == (Status.LOST, isolated.node_id)
    at_end(world)


def test_a_manual_run_right_after_a_delete_does_not_start() -> None:
    """A user deletes a job and runs it immediately, before the leader has applied the deletion. The run must be
    refused."""
    world = formed_cluster(48)
    uid = put(world, "gone", "@every 1h", tags={"role": "web:1"})
    world.lasts_us = 5 * SECOND_US
    # This earlier run keeps the deleted job's state in the catalog until it ends.
    run_now(world, "gone")
    world.run_for(1)
    world.deletable.add("gone")
    deleted, late = world.ask(commands.DeleteJob("gone")), world.ask(commands.RunJob("gone"))
    world.run_for(2)
    assert isinstance(world.answers[deleted], commands.JobResponse)
    assert led(world).agent.state.hidden.keys() == {uid}
    assert len(world.starts) == 1, "a deleted job runs"
    assert isinstance(world.answers[late], UnknownJob)
    at_end(world)


def test_a_manual_run_right_after_an_edit_uses_the_new_definition() -> None:
    """A user edits a job and runs it immediately, before the leader has applied the edit. The run must still use the
    edited job."""
    world = formed_cluster(49)
    uid = put(world, "edited", "@every 1h", tags={"role": "web:1"})
    world.lasts_us = 5 * SECOND_US
    # This earlier run still uses the old definition. The leader first plans the new run with that definition too, and
    # must then plan it again.
    run_now(world, "edited")
    world.run_for(1)
    world.ask(commands.PutJob(Job(name="edited", schedule="@every 1h", command="false", tags={"role": "web:1"})))
    call = world.ask(commands.RunJob("edited"))
    world.run_for(2)
    response = world.answers[call]
    assert isinstance(response, commands.JobResponse), response
    (run,) = [one for one in runs_of(world, uid) if one.run_id == response.run_id]
    assert run.revision == led(world).agent.state.jobs[uid].revision > uid, "it runs as it was before the edit"
    at_end(world)


def test_a_tick_that_is_decided_twice_runs_once() -> None:
    """The test makes the leader append an old intent again, long after its tick has run."""
    world = formed_cluster(50)
    propose = RaftLedger.propose
    decided: list[entries.Intents] = []

    def again(ledger: RaftLedger, entry: entries.Entry, turn: Turn) -> int:
        index = propose(ledger, entry, turn)
        if isinstance(entry, entries.Intents):
            decided.append(entry)
            if len(decided) == 5:
                propose(ledger, decided[0], turn)
        return index

    with changed("meshcron.core.ledger.raft.ledger.RaftLedger.propose", again):
        uid = put(world, "tick", tags={"role": "web:1"}, concurrency="allow")
        world.run_for(6)
        at_end(world)
    assert len(decided) > 5
    assert len(runs_of(world, uid)) > 5
    assert set(world.starts.values()) == {1}


def followed_by(found: Callable[[entries.Entry], entries.Entry | None]) -> AbstractContextManager[None]:
    """Make the leader append the result of `found` directly after the original one, before either is applied."""
    propose_all = RaftLedger.propose_all

    def more(ledger: RaftLedger, some: Sequence[entries.Entry], turn: Turn) -> int:
        index = propose_all(ledger, some, turn)
        for entry in some:
            if another := found(entry):
                propose_all(ledger, (another,), turn)
        return index

    return changed("meshcron.core.ledger.raft.ledger.RaftLedger.propose_all", more)


def a_minute_later(decided: entries.Intents) -> entries.Intents:
    """Return the same intents for a tick one minute later, which is not yet decided."""
    minute_us = 60 * SECOND_US
    items = tuple(
        msgspec.structs.replace(
            one,
            tick_wall_us=one.tick_wall_us + minute_us,
            next_wall_us=one.next_wall_us + minute_us,
        )
        for one in decided.items
    )
    return msgspec.structs.replace(decided, items=items)


@pytest.mark.parametrize("what", ["paused", "stepped"])
def test_a_scheduling_decision_is_ignored_if_a_pause_or_a_clock_change_precedes_it_in_the_log(what: str) -> None:
    """The leader decides to run a tick. Before that decision reaches the log, the cluster is paused, or all clocks are
    set back by an hour. The decision is then outdated, and must have no effect."""
    world = formed_cluster(75)
    uid = put(world, "tick", tags={"role": "web:1"}, concurrency="allow")
    decided: list[entries.Intents] = []
    late: list[entries.Intents] = []

    def found(entry: entries.Entry) -> entries.Entry | None:
        if isinstance(entry, entries.Intents):
            decided.append(entry)
        if not late and isinstance(entry, entries.Pause if what == "paused" else entries.Reseat):
            late.append(a_minute_later(decided[-1]))
            return late[0]
        return None

    with followed_by(found):
        world.run_for(5)
        if what == "paused":
            ask(world, commands.SetPaused(paused=True))
        else:
            for host in world.hosts:
                host.turn_clock(-3_600 * SECOND_US)
        world.run_for(6)
    assert late
    leader = led(world)
    ahead_us = leader.agent.state.jobs[uid].cursor_wall_us - leader.agent.clock.wall_us(leader.now())
    assert ahead_us < 10 * SECOND_US, "a cursor goes ahead by a decision that is void"
    ask(world, commands.SetPaused(paused=False))
    at_end(world)


def test_an_empty_cluster_is_not_dissolved_if_it_gets_a_job_at_the_last_moment() -> None:
    """Only an unused cluster may be dissolved to merge into another. Here a job is added just before the Dissolve entry
    in the log, so that entry must have no effect."""
    world = formed_cluster(73)
    cluster = led(world).agent.cluster
    with followed_by(lambda entry: entries.Dissolve("f" * 32) if isinstance(entry, entries.JobPut) else None):
        uid = put(world, "first", tags={"role": "web:1"})
    world.run_for(3)
    assert all(host.is_up and host.agent.cluster == cluster for host in world.hosts), "a cluster with a job dissolves"
    assert runs_of(world, uid)
    at_end(world)


def test_the_removal_of_a_member_is_ignored_if_the_member_has_become_a_voter_meanwhile() -> None:
    """The leader decides to remove a non-voting member, but that member becomes a voter first. Removing it now would
    leave a voter that counts toward the majority but gets no messages."""
    world = Cluster(74)
    for _ in range(3):
        world.add().start()

    def found(entry: entries.Entry) -> entries.Entry | None:
        if not isinstance(entry, entries.Roster) or len(entry.voters) != 2:
            return None
        state = led(world).agent.state
        (number,) = (one.number for one in state.members.values() if one.node_id in entry.voters and not one.voter)
        return entries.MemberRemove(number, 0)

    with followed_by(found):
        world.run_for(10)
    assert len(led(world).agent.state.members) == 3, "a voter is removed in one step"
    voters_are(world, 3)
    at_end(world)


def test_a_request_retried_after_a_leader_crash_takes_effect_once() -> None:
    """The leader commits a request and dies before it responds. The retry with the same key gets the original response
    from the next leader."""
    world = formed_cluster(60)
    uid = put(world, "once", "@every 1h", tags={"role": "web:1"})
    old = led(world)
    first = world.ask(commands.RunJob("once"), key="key")

    def tap(host: Host, effect: effects.Effect) -> bool:
        if host is old and host.is_up and isinstance(effect, effects.Respond):
            host.crash()
        return host is old and not host.is_up

    world.tap = tap
    assert world.run_until(lambda: not old.is_up, 5)
    world.tap = None
    assert first not in world.answers
    again = world.ask(commands.RunJob("once"), key="key") if led(world) is not old else ""
    assert world.run_until(lambda: again in world.answers, 5)
    response = world.answers[again]
    assert isinstance(response, commands.JobResponse), response
    world.run_for(3)
    assert [one.run_id for one in runs_of(world, uid)] == [response.run_id], "a repeated call ran twice"
    at_end(world)


def test_a_leader_that_is_cut_off_between_a_job_and_its_first_run_reports_no_success() -> None:
    """`run_on_create` takes two log entries, and only the first is committed. The retry with the same key gets the
    original response from the next leader, which starts the run."""
    world = formed_cluster(60)
    old = led(world)
    job = Job(name="first", schedule="@manually", command="true", tags={"role": "web:1"})
    create = commands.PutJob(job, run_on_create=True)

    def tap(host: Host, _effect: effects.Effect) -> bool:
        if host is old and old.agent.state.named("first"):
            world.split([old], [other for other in world.hosts if other is not old])
            world.tap = None
        return False

    world.tap = tap
    first = world.ask(create, key="key")
    assert world.run_until(lambda: first in world.answers, 10)
    assert isinstance(world.answers[first], OutcomeUnknown)
    assert world.run_until(lambda: world.leader() not in (None, old), 10)
    world.heal()
    world.run_for(3)
    uid = led(world).agent.state.named("first").uid
    assert not runs_of(world, uid)

    again = world.ask(create, key="key")
    assert world.run_until(lambda: again in world.answers, 5)
    assert world.answers[again].created
    world.run_for(3)
    assert len(runs_of(world, uid)) == 1
    at_end(world)


@pytest.mark.parametrize("how", ["disabled", "killed", "deleted", "recovered"])
def test_a_cancelled_retry_gets_a_record_on_each_machine(how: str) -> None:
    """A run has failed on three machines, so three retries are pending. A user or a cluster recovery then cancels them.
    Each retry gets a record, unless the job itself was deleted."""
    world = formed_cluster(47)
    uid, run = with_three_pending_retries(world)
    if how == "disabled":
        put(world, "three", "@manually", retries=1, disabled=True)
    elif how == "killed":
        ask(world, commands.StopRun(run))
    elif how == "deleted":
        world.deletable.add("three")
        ask(world, commands.DeleteJob("three"))
    else:
        survivor = led(world)
        for host in world.hosts:
            host.crash()
        recover(survivor)
        world.run_for(5)
    world.run_for(1)
    second = sorted((one.agent, one.status, one.reason) for one in runs_of(world, uid) if one.attempt == 2)
    ended = (Status.LOST, "recovered") if how == "recovered" else (Status.SKIPPED, "stopped")
    assert second == [(host.name, *ended) for host in world.hosts if how != "deleted"]
    at_end(world)


def with_three_pending_retries(world: Cluster) -> tuple[int, str]:
    """Make a run fail on three agents, each with a retry due in ten minutes. Returns the job's uid and the run's id."""
    world.lasts_us = 3600 * SECOND_US
    uid = put(world, "three", "@manually", retries=1, retry_delay_us=600 * SECOND_US)
    run = run_now(world, "three")
    world.run_for(1)
    for host in world.hosts:
        (execution_id,) = host.processes
        host.launcher.end(execution_id, 1, None)
    world.run_for(1)
    return uid, run


def test_a_run_starts_once_whichever_step_its_agent_crashes_after() -> None:
    """The agent crashes right after it accepts the order, spawns the process, reports the start, or reports the result.
    The run succeeds in each case."""
    steps = (effects.StartProcess, messages.RunAck, messages.StartedReport, messages.Result)
    for seed, step in enumerate(steps, start=30):
        world = formed_cluster(seed)
        target = follower(world)
        uid = put(world, "tick", "@every 1h", tags={"at": str(target.number)})
        world.lasts_us = SECOND_US

        def die(host: Host = target) -> None:
            host.crash()
            host.world.later(300_000, host.start)

        crash = once(die)

        def tap(
            host: Host,
            effect: effects.Effect,
            target: Host = target,
            step: type = step,
            crash: Callable[[], None] = crash,
        ) -> bool:
            message = getattr(effect, "message", None)
            shown = isinstance(effect, step) or isinstance(message, step)
            if isinstance(message, messages.RunAck):
                shown &= message.acks[0].state == "accepted"
            if host is target and shown:
                host.world.later(1, crash)  # this effect happens, but no later one
            return False

        world.tap = tap
        run_now(world, "tick")
        world.run_for(6)
        assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS], step
        assert list(world.starts.values()) == [1]
        at_end(world)
