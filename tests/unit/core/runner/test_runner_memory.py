"""The runner's stored state, which survives restarts and is kept while a duplicate order could be accepted."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.core.runner.deadlines import DEAD_DEADLINES_MAX
from meshcron.core.runner.records import UNDELETED_MAX
from meshcron.domain.constants import GRACE_US, SECOND_US
from meshcron.formats.rows import Drop, MarkRow
from tests.unit.core.hand import Hand, order


@pytest.fixture
def hand() -> Hand:
    """A runner with two slots and no stored state."""
    return Hand().start()


# ---- stops


def test_a_stop_message_that_arrives_before_its_order_prevents_the_start(hand: Hand) -> None:
    """An agent gets a Stop message for an execution that it does not know yet, and stores it. When the order for that
    execution arrives, no process starts."""
    assert hand.stop("x") == "not_started"
    assert hand.knows("x") == "stopped"
    assert hand.run(order("x")) == [("known", "stopped")]
    assert hand.starts == []


def test_a_stopped_execution_stays_stopped_after_the_agent_restarts(hand: Hand) -> None:
    hand.stop("x")
    hand.start()
    assert hand.run(order("x")) == [("known", "stopped")]


@pytest.mark.parametrize("kill", [True, False])
def test_a_stop_message_prevents_an_armed_execution_from_starting(hand: Hand, kill: bool) -> None:
    """An agent gets a Stop message before the execution is due, with or without the `kill` flag. It replies
    `not_started`, also to a duplicate of the message, and starts no process."""
    hand.run(order(due=10))
    assert hand.stop(kill=kill) == "not_started"
    assert hand.stop(kill=kill) == "not_started"
    hand.advance_to(20)
    assert hand.starts == []
    assert hand.run(order(due=10)) == [("known", "stopped")]


def test_an_execution_that_waits_for_a_slot_can_be_stopped() -> None:
    """The next execution in the queue gets the slot."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y", due=1), order("z", due=2))
    hand.advance_to(3)
    assert hand.stop("y") == "not_started"
    hand.ended("x")
    assert hand.starts == ["x", "z"]


def test_a_stop_message_without_the_kill_flag_does_not_signal_a_running_process(hand: Hand) -> None:
    """Deleting, disabling or pausing a job sends a Stop message without the `kill` flag. A process that has already
    started runs to its end."""
    hand.run(order())
    hand.started()
    assert hand.stop(kill=False) == "running"
    hand.advance(60)
    assert hand.signals == []
    hand.ended()
    assert hand.outcomes == [("x", "ended", "")]


def test_killing_an_execution_sends_sigterm_and_then_sigkill(hand: Hand) -> None:
    """Each signal is sent once, even if the request is repeated. The result is `killed`."""
    hand.run(order())
    hand.started()
    assert hand.stop() == "running"
    hand.advance(5)
    assert hand.stop() == "running"
    assert hand.signals == [("x", False)]
    hand.advance(GRACE_US / SECOND_US - 4.9)
    assert hand.signals == [("x", False), ("x", True)]
    hand.ended(code=None, signal=9)
    assert hand.outcomes[0] == ("x", "killed", "")


def test_a_kill_request_that_arrives_before_the_process_exists_is_not_lost(hand: Hand) -> None:
    """In the state `starting`, there is no process to signal yet. TERM is sent as soon as it exists, and KILL after the
    grace period."""
    hand.run(order())
    assert hand.stop() == "running"
    hand.advance(11)
    hand.signals.clear()
    hand.started()
    assert hand.signals == [("x", False)]
    hand.advance(GRACE_US / SECOND_US + 0.1)
    assert hand.signals == [("x", False), ("x", True)]
    hand.ended(code=None, signal=9)
    assert hand.outcomes[0] == ("x", "killed", "")


def test_a_stop_message_does_not_change_the_result_of_an_ended_execution(hand: Hand) -> None:
    hand.run(order())
    hand.ended(code=1)
    assert hand.stop() == "ended"
    assert hand.signals == []
    assert hand.outcomes == [("x", "ended", "exit code 1")]


def test_a_stop_message_for_an_order_that_arrived_too_late_gets_the_reply_not_started(hand: Hand) -> None:
    hand.advance_to(121)
    hand.run(order())
    assert hand.stop() == "not_started"
    assert hand.starts == []


# ---- restarts


def test_an_order_accepted_before_an_agent_restart_still_starts_afterwards(hand: Hand) -> None:
    """An agent accepts an order and restarts, so it no longer knows the cluster time. It starts the execution once a
    message from the leader gives it the time."""
    hand.run(order(due=10))
    hand.start()
    hand.advance_to(20)
    assert hand.starts == []
    assert hand.run(order(due=10)) == [("known", "accepted")]
    hand.advance(0.1)
    assert hand.starts == ["x"]


def test_a_restarted_agent_starts_an_accepted_order_only_after_the_leader_confirms_it(hand: Hand) -> None:
    """An agent accepts an order and restarts. A copy of its data directory would hold the same order, and could start
    the run too. So the agent waits until the leader resends the order with the start ID of the new agent process."""
    hand.run(order(due=10))
    hand.start()
    hand.runner.start_id = "this"
    hand.advance_to(20)
    assert hand.run(order("y", due=100)) == [("accepted", "")]
    for other in ("", "another"):
        assert hand.run(order(due=10, start_id=other)) == [("not_now", "")]
    assert hand.starts == []
    assert hand.run(order(due=10, start_id="this")) == [("known", "accepted")]
    assert hand.starts == ["x"]
    assert hand.run(order(due=10, start_id="another")) == [("known", "starting")]


def test_a_restarted_agent_skips_an_accepted_order_that_the_leader_does_not_resend_in_time(hand: Hand) -> None:
    """An agent accepts an order and restarts. The order expires before the leader sends it again. The agent reports the
    execution as skipped, because the leader may have forgotten it."""
    hand.run(order("x", due=10, start_by=120))
    hand.start()
    hand.run(order("y", due=130, start_by=300))
    hand.advance_to(119)
    assert hand.knows("x") == "accepted"
    hand.advance_to(121)
    assert hand.run(order("x", due=10, start_by=120)) == [("known", "ended")]
    hand.advance_to(131)
    assert hand.starts == ["y"]
    assert hand.outcomes[0] == ("x", "skipped", "late: the agent was away")


def test_a_queued_execution_still_waits_for_a_free_slot_after_the_agent_restarts() -> None:
    """An agent has one slot, one running process and one queued execution. After a restart, it adopts the process. The
    queued execution starts only when that process has ended."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y"))
    hand.started("x")
    hand.start()
    assert hand.adopted == [("x", 7)]
    hand.adopt("x")
    hand.run(order("y"))
    hand.advance_to(10)
    assert hand.starts == ["x"]
    hand.ended("x")
    assert hand.starts == ["x", "y"]


def test_after_a_restart_no_execution_starts_until_the_leader_sends_the_time() -> None:
    """A restarted agent knows only the cluster time that it last stored. A due execution waits for a timestamp from the
    leader, even if a slot is free."""
    hand = Hand(slots=1).start()
    hand.run(order("x"), order("y", start_by=1000))
    hand.stop("z", start_by=120)
    hand.advance_to(130)  # z is forgotten: the mark is now past y's due time
    hand.start()
    hand.ended("x")
    hand.do(hand.runner.on_timer)
    assert hand.starts == ["x"]
    hand.run(order("y", start_by=1000))
    assert hand.starts == ["x", "y"]


def test_a_running_process_is_adopted_after_a_restart(hand: Hand) -> None:
    """The process is adopted by its stored pid, and is not started again."""
    hand.run(order())
    hand.started(pid=42)
    hand.start()
    assert hand.adopted == [("x", 42)]
    assert hand.runner.running == 1
    hand.adopt(pid=42, started_s_ago=5)
    assert hand.run(order()) == [("known", "running")]
    hand.ended(code=1)
    assert hand.outcomes == [("x", "ended", "exit code 1")]
    assert hand.starts == ["x"]


def test_a_restarted_agent_looks_for_a_process_whose_pid_it_had_not_yet_stored(hand: Hand) -> None:
    """An agent starts a process, and crashes before it stores the pid. After the restart, it tries to adopt the process
    anyway. If it finds none, the execution is `lost`, and is not started again."""
    hand.run(order())
    hand.start()
    # Without a pid, the agent looks for the process by the execution's directory.
    assert hand.adopted == [("x", 0)]
    hand.lost()
    hand.run(order())
    assert hand.starts == ["x"]
    assert hand.knows() == "ended"
    assert hand.disk.tables["seen"]["x"].acknowledged is False


def test_the_result_of_a_process_that_ended_during_an_agent_restart_has_its_start_time(hand: Hand) -> None:
    """A process starts and ends while its agent restarts, so the runner never sees it start. The runner takes the start
    time from the event that reports the end."""
    hand.run(order())
    hand.start()
    hand.ended(code=0, started_us=77)
    hand.run(order())
    hand.advance(2)
    assert [(item.kind, item.success, item.started_wall_us) for item in hand.results[:1]] == [("ended", True, 77)]


def test_an_agent_restart_does_not_reset_the_timeout_of_a_running_process(hand: Hand) -> None:
    """A process has a timeout of 30 s, and its agent restarts after 20 s. The process gets TERM 10 s later."""
    hand.run(order(timeout_us=30 * SECOND_US))
    hand.started()
    hand.advance(20)
    hand.start()
    hand.adopt(started_s_ago=20)
    hand.advance(9.9)
    assert hand.signals == []
    hand.advance(0.2)
    assert hand.signals == [("x", False)]


def test_an_unacknowledged_result_survives_a_restart(hand: Hand) -> None:
    """An agent restarts before the leader has acknowledged a result. It sends the stored result again when it hears
    from the leader, and stops once the result is acknowledged."""
    hand.run(order("x"))
    hand.ended("x", code=3)
    hand.start()
    hand.results.clear()
    hand.run(order("y", due=100))
    hand.advance(0.1)
    assert hand.outcomes == [("x", "ended", "exit code 3")]
    hand.acknowledge("x")
    hand.results.clear()
    hand.start()
    hand.run(order("z", due=100))
    hand.advance(5)
    assert hand.outcomes == []


def test_finished_executions_set_no_timer_after_a_restart(hand: Hand) -> None:
    hand.run(order("x"))
    hand.ended("x")
    hand.acknowledge("x")
    hand.stop("y")
    hand.start()
    assert (hand.adopted, hand.runner.running, hand.runner.next_wakeup()) == ([], 0, None)


# ---- forgetting


def stored_after_next_write(hand: Hand, name: str) -> str:
    """The stored state of an execution after the agent has stored another one, which deletes the forgotten ones."""
    hand.stop(f"next at {hand.boot_us}", start_by=10**6)
    return hand.knows(name)


def test_an_acknowledged_execution_is_remembered_until_its_order_expires(hand: Hand) -> None:
    """An execution has ended, and the leader has acknowledged its result. A duplicate of its order could still arrive,
    so the agent remembers the execution until that order expires."""
    hand.run(order("x", start_by=120))
    hand.ended("x")
    hand.acknowledge("x")
    hand.advance_to(119)
    assert stored_after_next_write(hand, "x") == "ended"
    assert hand.run(order("x", start_by=120)) == [("known", "reported")]
    hand.advance_to(125)
    assert stored_after_next_write(hand, "x") == ""


@pytest.mark.slow
def test_an_ended_execution_is_kept_until_the_leader_acknowledges_its_result(hand: Hand) -> None:
    """The agent still stores the execution a day after its order has expired. It forgets the execution once the leader
    acknowledges the result."""
    hand.run(order("x", start_by=120))
    hand.ended("x")
    hand.advance_to(24 * 3600)
    assert stored_after_next_write(hand, "x") == "ended"
    hand.acknowledge("x")
    hand.advance(5)
    assert stored_after_next_write(hand, "x") == ""


def test_an_agent_forgets_only_the_executions_whose_orders_have_expired(hand: Hand) -> None:
    """Two executions have ended, and only the first one's order has expired. The agent forgets the first and remembers
    the second. When both orders arrive again, neither starts a process."""
    orders = order("elder", start_by=120), order("younger", start_by=1000)
    hand.run(*orders)
    for name in ("elder", "younger"):
        hand.ended(name)
        hand.acknowledge(name)
    hand.advance_to(500)
    assert (stored_after_next_write(hand, "elder"), hand.knows("younger")) == ("", "ended")
    assert hand.run(*orders) == [("late", ""), ("known", "reported")]
    assert len(hand.starts) == 2


def test_the_runner_discards_the_timeout_timers_of_ended_executions(hand: Hand) -> None:
    """A job may run every second with a timeout of a day, so the timers of its ended executions must not accumulate.
    The timer of an execution that is still running fires as usual."""
    day_us = 24 * 3600 * SECOND_US
    hand.run(order("long", timeout_us=day_us), order("first", timeout_us=600 * SECOND_US))
    hand.started("long")
    hand.started("first")
    hand.ended("first")
    hand.acknowledge("first")  # or it is sent again through the whole day, as would be each of these
    for number in range(10 * DEAD_DEADLINES_MAX):
        hand.run(order(f"e{number}", timeout_us=day_us))
        hand.started(f"e{number}")
        hand.ended(f"e{number}")
        hand.acknowledge(f"e{number}")
        assert len(hand.runner._deadlines) <= DEAD_DEADLINES_MAX + 8
    hand.signals.clear()
    hand.advance(24 * 3600 + 1)
    assert hand.signals == [("long", False)]


@pytest.mark.parametrize("fate", ["late", "stopped"])
def test_an_agent_forgets_an_execution_that_never_started_once_its_order_expires(hand: Hand, fate: str) -> None:
    if fate == "late":
        hand.advance_to(121)
        hand.run(order("x", start_by=120))
    else:
        hand.stop("x", start_by=120)
    assert hand.knows("x") == fate
    hand.advance_to(130)
    hand.run(order("y", due=200, start_by=300))
    hand.advance(5)
    assert hand.knows("x") == ""


def test_an_agent_deletes_a_forgotten_execution_in_the_write_of_the_next_one(hand: Hand) -> None:
    """Forgetting an execution causes no write of its own. The write that deletes it also stores the expiry time of its
    order. After a crash, that time lets the agent reject a duplicate of the order as expired."""
    hand.stop("x", start_by=120)
    hand.boot_us += 125 * SECOND_US
    hand.do(hand.runner.on_timer)
    assert not hand.written
    hand.stop("y", start_by=300)
    mark, drop, _ = hand.written
    assert isinstance(mark, MarkRow)
    assert mark.cluster_us >= 120 * SECOND_US
    assert drop == Drop("seen", ("x",))


def test_an_agent_deletes_many_forgotten_executions_without_waiting_for_the_next_one(hand: Hand) -> None:
    for number in range(UNDELETED_MAX):
        hand.stop(f"e{number}", start_by=120)
    hand.advance_to(125)
    assert not hand.disk.tables["seen"]


def test_a_forgotten_execution_that_is_still_stored_does_not_start_again_after_a_restart(hand: Hand) -> None:
    """The restarted agent has not stored that the order has expired, but it finds the execution on its disk."""
    hand.run(order("x", start_by=120))
    hand.ended("x")
    hand.acknowledge("x")
    hand.advance_to(3600)
    hand.start()
    long_ago = order("x", start_by=120).start_by_cluster_us - 100 * SECOND_US
    assert hand.run(order("x", start_by=120), stamp_us=long_ago) == [("known", "reported")]
    assert hand.starts == ["x"]


def test_a_duplicate_order_is_rejected_as_late_after_its_execution_was_forgotten(hand: Hand) -> None:
    """An agent runs an order, and later forgets it. A duplicate arrives an hour late, and is rejected because it has
    expired."""
    hand.run(order("x", start_by=120))
    hand.ended("x")
    hand.acknowledge("x")
    hand.advance_to(3600)
    assert stored_after_next_write(hand, "x") == ""
    assert hand.run(order("x", start_by=120)) == [("late", "")]
    hand.advance(5)
    assert stored_after_next_write(hand, "x") == ""
    hand.start()
    # A restarted agent does not know the current time, so it uses the cluster time that it last stored.
    long_ago = order("x", start_by=120).start_by_cluster_us - 100 * SECOND_US
    assert hand.run(order("x", start_by=120), stamp_us=long_ago) == [("late", "")]
    assert hand.starts == ["x"]


Step = tuple[str, int]
steps = st.lists(
    st.tuples(
        st.sampled_from(("run", "run", "run", "stop", "kill", "wait", "wait", "start", "end", "ack", "crash")),
        st.integers(0, 3),
    ),
    max_size=60,
)


@given(steps)
@settings(max_examples=150)
def test_at_most_one_process_starts_for_each_execution(scenario: list[Step]) -> None:
    """The runner gets a random sequence of duplicate orders, Stop messages, crashes and other events. No execution
    starts twice (P1), and none starts after it was stopped."""
    hand = Hand().start()
    stopped: set[str] = set()
    for action, number in scenario:
        name = "wxyz"[number]
        match action:
            case "run":
                hand.run(order(name, due=number * 5, start_by=20 + number * 20, wait_until=100))
            case "stop" | "kill":
                known = hand.knows(name)
                reply = hand.stop(name, kill=action == "kill", start_by=20 + number * 20)
                assert reply != "not_started" or known in ("", "accepted", "stopped", "late")
                if name not in hand.starts:  # else a copy of the Stop came when all was long forgotten
                    stopped.add(name)
            case "wait":
                hand.advance((0.5, 3, 15, 40)[number])
            case "start":
                if hand.knows(name) in ("starting", "running"):
                    hand.adopt(name)
            case "end":
                if hand.knows(name) in ("starting", "running"):
                    hand.ended(name, code=number % 2)
            case "ack":
                if any(item.execution_id == name for item in hand.results):
                    hand.acknowledge(name)
            case _:
                hand.start()
        assert len(hand.starts) == len(set(hand.starts))
        assert not stopped & set(hand.starts)
