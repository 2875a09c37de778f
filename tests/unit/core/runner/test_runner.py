"""The runner stores an order before acknowledging it, starts it once, and resends its result until acknowledged."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.effects import Persist, Send, StartProcess
from meshcron.core.runner.outbox import RESEND_US
from meshcron.core.runner.specs import spec_digest
from meshcron.domain.constants import GRACE_US, OUTPUT_TAIL_BYTES, SECOND_US
from meshcron.domain.model import Limits
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Result, RunAck, StartedReport
from meshcron.formats.rows import SeenRow
from tests.unit.core.disk import NODE, ending, second
from tests.unit.core.hand import SPEC, Hand, order


@pytest.fixture
def hand() -> Hand:
    """A runner with two slots and no stored state."""
    return Hand().start()


# ---- accepting


def test_an_order_is_stored_before_it_is_acknowledged(hand: Hand) -> None:
    assert hand.run(order(due=10)) == [("accepted", "")]
    persist = hand.effects[0]
    assert isinstance(persist, Persist)
    assert [row.state for row in persist.rows if isinstance(row, SeenRow)] == ["accepted"]
    (reply,) = [one for one in hand.effects if isinstance(one, Send) and isinstance(one.message, RunAck)]
    assert reply.after == persist.n


def test_an_agent_responds_to_a_repeated_order_with_the_state_of_the_execution(hand: Hand) -> None:
    """The same order arrives again at each stage of an execution, from `accepted` to `reported`. The process starts
    only once."""
    replies = []
    hand.run(order(due=10))
    replies += hand.run(order(due=10))
    hand.advance_to(11)
    replies += hand.run(order(due=10))
    hand.started()
    replies += hand.run(order(due=10))
    hand.ended()
    replies += hand.run(order(due=10))
    hand.acknowledge("x")
    replies += hand.run(order(due=10))
    assert replies == [("known", state) for state in ("accepted", "starting", "running", "ended", "reported")]
    assert hand.starts == ["x"]


def test_an_order_that_appears_twice_in_one_message_starts_one_process(hand: Hand) -> None:
    assert hand.run(order(), order()) == [("accepted", ""), ("known", "accepted")]
    assert hand.starts == ["x"]


def test_an_agent_that_lacks_the_job_spec_of_an_order_asks_for_it(hand: Hand) -> None:
    """The spec says what to run. The agent stores nothing about the execution until the order arrives again with its
    spec."""
    assert hand.run(order(), specs=()) == [("need_spec", "")]
    assert hand.knows() == ""
    assert hand.run(order()) == [("accepted", "")]


def test_an_agent_keeps_a_job_definition_so_that_later_orders_need_not_include_it(hand: Hand) -> None:
    """The first order comes with the job's definition, its spec. The agent stores the spec, and accepts later orders
    without it, even after a restart."""
    hand.run(order("x"))
    assert hand.run(order("y"), specs=()) == [("accepted", "")]
    hand.start()
    assert hand.run(order("z"), specs=()) == [("accepted", "")]


def test_an_order_that_arrives_after_it_has_expired_is_rejected_as_late(hand: Hand) -> None:
    """Each order has a `start_by` time. If the order arrives at that time or later, the agent responds with `late`, and
    never starts the process."""
    hand.advance_to(120)
    assert hand.run(order(start_by=120)) == [("late", "")]
    assert hand.knows() == "late"
    assert hand.run(order(start_by=120)) == [("known", "late")]
    assert hand.run(order("y", start_by=120.001)) == [("accepted", "")]
    assert hand.starts == ["y"]


# ---- the fence


def test_an_order_with_an_older_fence_is_rejected_as_stale(hand: Hand) -> None:
    """An order from the leader of an earlier term is neither stored nor started. The reply carries the newer fence."""
    hand.run(order("x"), fence=Fence(0, 5))
    assert hand.run(order("y"), fence=Fence(0, 4)) == [("stale", "")]
    assert hand.written == ()
    (reply,) = [one.message for one in hand.effects if isinstance(one, Send)]
    assert isinstance(reply, RunAck)
    assert reply.fence == Fence(0, 5)
    assert hand.starts == ["x"]
    assert hand.run(order("y"), fence=Fence(1, 0)) == [("accepted", "")]


def test_an_agent_resets_its_stored_fence_and_time_only_when_it_joins_another_cluster(hand: Hand) -> None:
    """An agent stores the latest fence and cluster time that it has seen, and keeps them across restarts. They do not
    apply to another cluster, so joining one resets both to zero."""
    hand.do(lambda turn: hand.runner.fencing.enter("old", 0, turn))
    hand.run(order("x"), fence=Fence(0, 9))
    hand.stop("y", start_by=1, fence=Fence(0, 9))
    hand.advance_to(10)
    hand.stop("next", fence=Fence(0, 9))  # this write stores the time
    assert hand.runner.fencing.mark_cluster_us > 0
    hand.start()
    hand.do(lambda turn: hand.runner.fencing.enter("old", 0, turn))
    assert (hand.runner.fencing.fence, hand.runner.fencing.mark_cluster_us > 0) == (Fence(0, 9), True)
    hand.start()
    hand.do(lambda turn: hand.runner.fencing.enter("new", 0, turn))
    for _ in range(2):
        assert (hand.runner.fencing.fence, hand.runner.fencing.mark_cluster_us) == (Fence(0, 0), 0)
        hand.start()
    assert hand.run(order("z"), fence=Fence(0, 1)) == [("accepted", "")]


def test_an_agent_still_rejects_orders_from_a_former_leader_after_a_restart(hand: Hand) -> None:
    """An agent accepts an order from the leader of term 5, and stores that term with the order. After a restart, it
    rejects an order from term 4."""
    hand.run(order("x"), fence=Fence(0, 5))
    hand.start()
    assert hand.run(order("y"), fence=Fence(0, 4)) == [("stale", "")]


def test_a_stop_request_with_an_older_fence_is_ignored(hand: Hand) -> None:
    """A former leader cannot kill a process."""
    hand.run(order(), fence=Fence(0, 5))
    hand.started()
    assert hand.stop(fence=Fence(0, 4)) == ""
    assert hand.signals == []


def test_an_agent_accepts_an_order_that_arrives_after_one_for_a_later_run(hand: Hand) -> None:
    """The network may reorder messages. Two orders from the same leader are both accepted, whichever arrives first."""
    hand.run(order("later", due=20), fence=Fence(0, 5))
    assert hand.run(order("earlier", due=10), fence=Fence(0, 5)) == [("accepted", "")]


# ---- starting


def test_an_execution_starts_at_its_due_time(hand: Hand) -> None:
    """The runner uses its own timer, which follows cluster time."""
    hand.run(order(due=10))
    hand.advance_to(9.999)
    assert hand.starts == []
    hand.advance_to(10.001)
    assert hand.starts == ["x"]


def test_a_delayed_message_from_the_leader_does_not_set_the_agent_clock_back(hand: Hand) -> None:
    """The leader's messages carry the cluster time. One message arrives 5 s late, so its time is outdated. The agent
    still starts its executions on time."""
    hand.run(order("x", due=10))
    hand.run(order("y", due=10), stamp_us=second(-5))
    hand.advance_to(10.001)
    assert sorted(hand.starts) == ["x", "y"]


def test_an_agent_that_was_frozen_after_an_old_timestamp_reads_newer_ones_before_it_starts_an_order(hand: Hand) -> None:
    """The first timestamp is 300 s old. At second 400, the agent reads the messages of seconds 100 and 400."""
    hand.run(order("old", due=-500, start_by=-400), stamp_us=second(-300))
    hand.advance_to(400)
    assert hand.run(order(due=100, start_by=220, wait_until=220), stamp_us=second(100)) == [("accepted", "")]
    hand.acknowledge()
    hand.advance_to(401)
    assert (hand.starts, hand.knows()) == ([], "ended")


def test_an_execution_is_marked_as_starting_on_disk_before_its_process_is_spawned(hand: Hand) -> None:
    """If the agent crashes around the time of the spawn, it finds the state `starting` after its restart. It then does
    not start the process a second time."""
    hand.run(order(due=10))
    hand.boot_us += 10 * SECOND_US
    hand.do(hand.runner.on_timer)
    persist, start = hand.effects
    assert isinstance(persist, Persist)
    assert [row.state for row in persist.rows if isinstance(row, SeenRow)] == ["starting"]
    assert isinstance(start, StartProcess)
    assert start.after == persist.n


def test_a_run_can_set_variables_but_not_override_meshcron_variables(hand: Hand) -> None:
    hand.run(order(env={"A": "mine", "MESHCRON_JOB": "forged"}))
    (launch,) = [one.launch for one in hand.effects if isinstance(one, StartProcess)]
    assert (launch.env["A"], launch.env["MESHCRON_JOB"], launch.env["MESHCRON_AGENT"]) == ("mine", "job", "one")


# ---- slots


def test_executions_wait_for_a_slot_in_order_of_due_time(hand: Hand) -> None:
    """The runner has two slots, and gets four orders that are not sorted by due time."""
    hand.run(order("d", due=4), order("a", due=1), order("c", due=3), order("b", due=2))
    hand.advance_to(5)
    assert hand.starts == ["a", "b"]
    for name in ("a", "b"):
        hand.started(name)
    hand.ended("b")
    assert hand.starts == ["a", "b", "c"]
    hand.ended("a")
    assert hand.starts == ["a", "b", "c", "d"]


@pytest.mark.parametrize("end", ["ended", "not_started", "lost"])
def test_an_execution_frees_its_slot_however_it_ends(end: str) -> None:
    """A process that never started, or was lost, frees its slot too."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y", due=1))
    hand.advance_to(2)
    getattr(hand, end)("x")
    assert hand.starts == ["x", "y"]


def test_an_accepted_execution_may_wait_for_a_slot_after_its_order_has_expired() -> None:
    """An order's `start_by` time limits only when the agent may accept it. The execution then waits for a slot until
    its due time plus `start_deadline`."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y", start_by=120, wait_until=600))
    hand.advance_to(500)
    hand.ended("x")
    assert hand.starts == ["x", "y"]


def test_an_execution_is_skipped_if_its_machine_was_suspended_until_after_the_deadline() -> None:
    """A machine accepts an order, and is then suspended until the start deadline has passed. The skip reason says that
    the agent was away, and not that no slot was free."""
    hand = Hand(slots=1).start()
    hand.run(order("x", due=60, start_by=120, wait_until=600))
    hand.boot_us += 601 * SECOND_US
    hand.do(hand.runner.on_timer)
    assert hand.outcomes == [("x", "skipped", "late: the agent was away")]
    assert hand.starts == []


def test_an_execution_is_skipped_if_no_slot_is_free_by_its_deadline() -> None:
    """The skip is reported at the deadline. The execution does not start when a slot is freed later."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y", start_by=120, wait_until=600))
    hand.advance_to(599)
    assert hand.outcomes == []
    hand.advance_to(601)
    assert hand.outcomes == [("y", "skipped", "late: no free slot in time; job has the most slots (1 of 1)")]
    hand.ended("x")
    assert hand.starts == ["x"]


def test_a_freed_slot_is_not_given_to_executions_that_have_missed_their_deadline() -> None:
    """There are 451 executions waiting for the only slot, which becomes free just as 450 of them reach their deadline.
    Those are skipped, and the remaining execution starts."""
    hand = Hand(slots=1).start()
    names = [f"z{n:03}" for n in range(450)]
    hand.run(order("x"), *(order(name, start_by=120, wait_until=600) for name in names), order("y", wait_until=900))
    hand.advance_to(600)
    hand.ended("x")
    hand.advance_to(601)
    assert hand.starts == ["x", "y"]
    assert sum(kind == "skipped" for _, kind, _ in hand.outcomes) == len(names)


def test_the_number_of_running_executions_equals_the_occupied_slots(hand: Hand) -> None:
    """The status page shows this number."""
    hand.run(order("a"), order("b"), order("c"))
    assert hand.runner.running == 2
    hand.ended("a")
    assert hand.runner.running == 2
    hand.ended("b")
    hand.ended("c")
    assert hand.runner.running == 0


# ---- results


@pytest.mark.parametrize(
    ("code", "signal", "success", "reason"),
    [(0, None, True, ""), (3, None, False, "exit code 3"), (None, 9, False, "killed by signal 9")],
)
def test_the_exit_code_or_signal_decides_success(
    hand: Hand, code: int | None, signal: int | None, success: bool, reason: str
) -> None:
    """The job's `success_exit_codes` define which exit codes count as success."""
    hand.run(order())
    hand.started()
    hand.ended(code=code, signal=signal)
    (item,) = hand.results
    assert (item.kind, item.success, item.reason, item.started_wall_us) == ("ended", success, reason, second(0))
    assert item.ending is not None
    assert item.ending.output_tail == "said so"


def test_an_exceeded_memory_limit_is_the_reason_in_the_result(hand: Hand) -> None:
    """The agent killed the job for its memory use, so the result names the limit instead of the signal."""
    hand.run(order())
    hand.started()
    hand.ended(code=None, signal=9, why="memory limit: too much")
    assert hand.outcomes == [("x", "ended", "memory limit: too much")]


def test_a_running_job_keeps_its_memory_limit_when_the_agent_restarts(hand: Hand) -> None:
    limited = replace(SPEC, limits=Limits(memory_bytes=5))
    hand.run(order("free"), replace(order(), digest=spec_digest(limited)), specs=(SPEC, limited))
    hand.started("free")
    hand.started()
    hand.start()
    assert (hand.adopted, hand.adopted_limits) == ([("free", 7), ("x", 7)], [0, 5])


def test_an_agent_recognizes_a_repeated_order_after_the_job_secrets_were_reencrypted(hand: Hand) -> None:
    """A key rotation re-encrypts a job's secrets, so the leader's repeated order refers to the job by a different hash.
    The agent still recognizes the execution, and starts it once."""
    hand.run(order(due=10))
    hand.start()
    again = replace(order(due=10), digest="another", start_id=hand.runner.start_id)
    assert hand.run(again, specs=()) == [("known", "accepted")]
    hand.advance(11)
    assert hand.starts == ["x"]


def test_an_execution_that_cannot_be_started_fails(hand: Hand) -> None:
    """The result is `failed` instead of `lost`, because it is certain that nothing ran."""
    hand.run(order())
    hand.not_started(why="no such user")
    assert hand.outcomes == [("x", "failed", "no such user")]


def test_an_execution_is_lost_if_its_process_disappears_without_an_exit_status(hand: Hand) -> None:
    """The result of the execution is unknown. If the leader repeats the order, the agent does not start the process
    again."""
    hand.run(order())
    hand.started()
    hand.lost()
    assert hand.outcomes == [("x", "lost", "no trace of it")]
    assert hand.run(order()) == [("known", "ended")]
    assert hand.starts == ["x"]


def test_only_the_first_report_that_a_process_has_ended_counts(hand: Hand) -> None:
    """The runner gets three events for the end of one process. It records one result and frees the slot only once."""
    hand.run(order())
    hand.ended(code=0)
    hand.ended(code=1)
    hand.lost()
    assert hand.outcomes == [("x", "ended", "")]
    assert hand.runner.running == 0


def test_process_events_for_an_unknown_execution_are_ignored(hand: Hand) -> None:
    hand.started("unheard of")
    hand.ended("unheard of")
    hand.lost("unheard of")
    assert hand.written == ()
    assert hand.outcomes == []


def test_a_start_is_reported_to_the_leader_at_once(hand: Hand) -> None:
    """The report does not wait for a disk write. The pid is stored so that a restarted agent can adopt the process."""
    hand.run(order())
    hand.started(pid=42)
    (report,) = [one for one in hand.effects if isinstance(one, Send)]
    assert isinstance(report.message, StartedReport)
    assert report.after == 0
    assert hand.disk.tables["seen"]["x"].pid == 42


def test_the_runner_reports_simultaneous_starts_and_results_in_one_message_each(hand: Hand) -> None:
    """Two processes start and end within one turn of the runner. The leader gets one message with both starts, and one
    with both results. A third execution then gets a freed slot."""
    hand.run(order("x"), order("y"), order("z"))
    changes = (
        events.ProcessStarted("x", 7, 1, 1),
        events.ProcessStarted("y", 8, 1, 1),
        events.ProcessLost("x", "gone"),
        events.ProcessLost("y", "gone"),
    )
    hand.do(lambda turn: hand.runner.process(events.ProcessesChanged(changes), turn))
    sent_messages = [one.message for one in hand.effects if isinstance(one, Send)]
    items = [message.items for message in sent_messages if isinstance(message, StartedReport | Result)]
    assert [[item.execution_id for item in some] for some in items] == [["x", "y"], ["x", "y"]]
    assert hand.starts == ["x", "y", "z"]


# ---- timeouts


def test_a_process_that_exceeds_its_timeout_gets_sigterm_and_then_sigkill(hand: Hand) -> None:
    """SIGKILL follows ten seconds after SIGTERM. The run is recorded as `timeout` even if the process exits with 0."""
    hand.run(order(timeout_us=30 * SECOND_US))
    hand.started()
    hand.advance(29.9)
    assert hand.signals == []
    hand.advance(0.2)
    assert hand.signals == [("x", False)]
    hand.advance(GRACE_US / SECOND_US)
    assert hand.signals == [("x", False), ("x", True)]
    hand.ended(code=0)
    assert [(item.kind, item.success) for item in hand.results] == [("timeout", False)]


@pytest.mark.parametrize(
    ("timeout_s", "seconds", "code", "reason"),
    [
        (30, 31, 0, "it exceeded its timeout of 30 s while the agent was down"),
        (30, 31, 3, "exit code 3; it exceeded its timeout of 30 s while the agent was down"),
        (30, 29, 0, ""),
        (0, 31, 0, ""),
    ],
)
def test_a_timeout_exceeded_while_the_agent_was_down_is_mentioned_in_the_result(
    hand: Hand, timeout_s: int, seconds: int, code: int, reason: str
) -> None:
    """The process exceeds its timeout and ends while the agent is down. The result mentions the timeout, but the exit
    code decides whether the run succeeded."""
    hand.run(order(timeout_us=timeout_s * SECOND_US))
    hand.started()
    started_us = hand.now().wall_us
    how = ending(code, finished_wall_us=started_us + seconds * SECOND_US)
    hand.do(lambda turn: hand.runner.process(events.ProcessEnded("x", how, started_us), turn))
    assert [(item.kind, item.success, item.reason) for item in hand.results] == [("ended", code == 0, reason)]


@pytest.mark.parametrize("code", [0, 143])
def test_a_process_that_the_watchdog_has_stopped_has_timed_out_whatever_its_exit_code(hand: Hand, code: int) -> None:
    hand.run(order(timeout_us=30 * SECOND_US))
    hand.started()
    event = events.ProcessEnded("x", ending(code), hand.now().wall_us, timed_out=True)
    hand.do(lambda turn: hand.runner.process(event, turn))
    assert [(item.kind, item.success, item.reason) for item in hand.results] == [
        ("timeout", False, "it exceeded its timeout of 30 s")
    ]


@pytest.mark.parametrize(("code", "reason"), [(0, ""), (3, "exit code 3")])
def test_a_timeout_does_not_count_if_the_process_had_exited_before(hand: Hand, code: int, reason: str) -> None:
    """The timeout expires while the runtime waits for the rest of the process's output."""
    hand.run(order(timeout_us=30 * SECOND_US))
    hand.started()
    hand.advance(29)
    event = events.ProcessEnded("x", ending(code, finished_wall_us=hand.now().wall_us), ended_before_stop=True)
    hand.advance(2)
    assert hand.signals == [("x", False)]
    hand.do(lambda turn: hand.runner.process(event, turn))
    assert [(item.kind, item.success, item.reason) for item in hand.results] == [("ended", code == 0, reason)]


def test_a_process_that_has_ended_gets_no_further_signal(hand: Hand) -> None:
    """A process that ends before its timeout gets no TERM, and one that ends within the grace period gets no KILL."""
    hand.run(order("a", timeout_us=30 * SECOND_US), order("b", timeout_us=30 * SECOND_US))
    hand.started("a")
    hand.started("b")
    hand.ended("a")
    hand.advance(31)
    assert hand.signals == [("b", False)]
    hand.ended("b", code=None, signal=15)
    hand.advance(60)
    assert hand.signals == [("b", False)]


# ---- the outbox


def test_the_leader_passes_its_own_result_on_without_waiting_for_the_disk(hand: Hand) -> None:
    """The row of the result and its log entry can then be written in one commit."""
    hand.run(order())
    hand.runner.leader = NODE
    hand.ended()
    assert [(one.to, one.after) for one in hand.effects if isinstance(one, Send)] == [(NODE, 0)]


def test_an_agent_resends_a_result_until_the_leader_acknowledges_it(hand: Hand) -> None:
    """The agent stores a result on disk, and then sends it every second. It forgets the process only after the leader's
    acknowledgment."""
    hand.run(order())
    hand.ended()
    sends = [one for one in hand.effects if isinstance(one, Send)]
    assert [one.after for one in sends] == [hand.persists]
    hand.advance(3.5 * RESEND_US / SECOND_US)
    assert len(hand.results) == 4
    assert hand.forgotten == []
    hand.acknowledge("x")
    assert hand.forgotten == ["x"]
    hand.advance(10)
    assert len(hand.results) == 4


def test_only_acknowledged_results_leave_the_outbox(hand: Hand) -> None:
    """A repeated acknowledgement changes nothing."""
    hand.run(order("x"), order("y"))
    hand.ended("x")
    hand.ended("y")
    hand.acknowledge("x", "unheard of")
    hand.results.clear()
    hand.advance(1.5)
    assert [item.execution_id for item in hand.results] == ["y"]
    hand.acknowledge("x")
    assert hand.written == ()
    assert hand.forgotten == ["x"]


def test_results_too_large_for_one_message_are_split() -> None:
    """The outputs of 64 executions are control characters, which take six bytes each in JSON. All results are sent
    within about a second."""
    hand = Hand(slots=64).start()
    names = [f"{n}" for n in range(64)]
    hand.run(*(order(name) for name in names))
    for name in names:
        hand.ended(name, tail="\x01" * OUTPUT_TAIL_BYTES)
    hand.results.clear()
    hand.advance(RESEND_US / SECOND_US + 0.1)
    assert {item.execution_id for item in hand.results} == set(names)
    hand.acknowledge(*names)
    assert hand.forgotten == names
