"""Executions that are spawned before their due time and wait at a start barrier."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.effects import CancelProcess, Persist, Send
from meshcron.core.runner.early_starts import LEAD_US, WAITING_MAX
from meshcron.core.runner.specs import spec_digest
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Ending, Limits
from meshcron.domain.reasons import NO_EXIT_STATUS
from meshcron.formats.messages import AGENT_WAS_AWAY, StopAck
from tests.unit.core.hand import SPEC, Hand, order


def waiting(*names: str, slots: int = 3, **more) -> Hand:
    """A runner at second 9.8, with orders that are due at second 10."""
    hand = Hand(slots)
    hand.lead_us = LEAD_US
    hand.start().run(*(order(name, due=10, **more) for name in names))
    hand.advance_to(9.69)
    assert hand.starts == []
    hand.advance_to(9.8)
    return hand


def report(hand: Hand, event: events.ProcessEvent) -> None:
    hand.do(lambda turn: hand.runner.process(event, turn))


def cancels(hand: Hand) -> set[str]:
    return {one.execution_id for one in hand.effects if isinstance(one, CancelProcess)}


def stop_acks(hand: Hand) -> list[Send]:
    return [one for one in hand.effects if isinstance(one, Send) and isinstance(one.message, StopAck)]


@pytest.mark.parametrize("restart", [False, True])
def test_a_request_to_stop_a_waiting_process_is_stored_before_it_is_acknowledged(restart: bool) -> None:
    hand = waiting("x")
    if restart:
        hand.start()
    assert hand.stop(kill=False) == ""
    assert cancels(hand) == {"x"}
    report(hand, events.ProcessCancelled("x"))
    [ack], [persist] = stop_acks(hand), [one for one in hand.effects if isinstance(one, Persist)]
    assert (ack.message.items[0].state, ack.after) == ("not_started", persist.n)
    hand.advance_to(20)
    assert (hand.starts, hand.knows(), hand.results) == (["x"], "stopped", [])


@pytest.mark.parametrize("kill", [False, True])
def test_the_runner_reports_a_process_as_running_if_it_started_before_it_could_be_stopped(kill: bool) -> None:
    hand = waiting("x")
    hand.stop(kill=kill)
    hand.started()
    assert [one.message.items[0].state for one in stop_acks(hand)] == ["running"]
    assert hand.signals == [("x", False)] * kill


@pytest.mark.parametrize("restart", [False, True])
def test_the_timeout_counts_from_when_the_start_barrier_opens(restart: bool) -> None:
    hand = waiting("x", timeout_us=5 * SECOND_US)
    ticks = hand.boot_us * 100 // SECOND_US
    hand.advance_to(10)
    event = events.ProcessStarted("x", 7, ticks, hand.now().wall_us, hand.boot_us)
    hand.advance_to(12)
    report(hand.start() if restart else hand, event)
    hand.advance_to(14.99)
    assert hand.signals == []
    hand.advance_to(15.01)
    assert hand.signals == [("x", False)]


def test_a_process_that_was_spawned_early_gives_up_its_slot_to_an_execution_that_is_due() -> None:
    hand = waiting("x", "y", "z")
    assert (hand.starts, hand.runner.running) == (["x", "y"], 0)
    hand.acknowledge()  # the estimate of cluster time settles
    hand.advance_to(9.92)
    hand.run(order("now"), order("too"))
    assert cancels(hand) == {"y"}
    report(hand, events.ProcessCancelled("y"))
    assert hand.starts == ["x", "y", "now", "too"]
    hand.ended("now")
    hand.ended("too")
    hand.advance_to(10.1)
    assert sorted(hand.starts[4:]) == ["y", "z"]


def test_the_number_of_processes_at_the_start_barrier_is_limited() -> None:
    hand = waiting(*(f"x{n}" for n in range(300)), slots=1000)
    assert len(hand.starts) == WAITING_MAX
    hand.advance_to(10.1)
    assert len(set(hand.starts)) == len(hand.starts) == 300


@pytest.mark.parametrize(("step_us", "cancelled"), [(-2_000, {"x"}), (-500, set()), (20_000, set()), (10**6, {"x"})])
def test_a_jump_of_cluster_time_cancels_the_processes_at_the_start_barrier(step_us: int, cancelled: set[str]) -> None:
    hand = waiting("x")
    hand.runner._clock._lead_us += step_us
    assert hand.runner.next_wakeup() == 0
    hand.do(hand.runner.on_timer)
    assert cancels(hand) == cancelled


def test_an_execution_cancelled_at_the_start_barrier_does_not_start_after_its_deadline() -> None:
    hand = waiting("x", start_by=20, wait_until=20)
    hand.advance_to(30)
    report(hand, events.ProcessCancelled("x"))
    assert (hand.starts, [(one.kind, one.reason) for one in hand.results]) == (["x"], [("skipped", AGENT_WAS_AWAY)])


def test_a_restarted_agent_starts_a_cancelled_execution_only_if_the_leader_orders_it_again() -> None:
    hand = waiting("x").start()
    report(hand, events.ProcessCancelled("x"))
    hand.stop("other")  # a message from the leader sets the clock
    hand.advance_to(11)
    assert hand.starts == ["x"]
    hand.run(order(due=10))
    assert hand.starts == ["x", "x"]


def test_a_job_that_limits_its_number_of_processes_is_not_spawned_before_it_is_due() -> None:
    hand, spec = waiting("x"), replace(SPEC, limits=Limits(processes=5))
    hand.run(replace(order("y", due=10), digest=spec_digest(spec)), specs=(spec,))
    hand.advance_to(9.999)
    assert hand.starts == ["x"]
    hand.advance_to(10.001)
    assert hand.starts == ["x", "y"]


def test_the_recorded_end_time_of_an_execution_is_never_before_its_start_time() -> None:
    hand = waiting("x")
    report(hand, events.ProcessStarted("x", 1, 1, 10_000_000))
    ending = Ending(
        exit_code=0, signal=None, finished_wall_us=9_996_000, output_tail="", output_bytes=0, output_truncated=False
    )
    report(hand, events.ProcessEnded("x", ending))
    assert hand.runner._seen["x"].result.ending.finished_wall_us == 10_000_000


def test_a_process_that_is_reported_as_canceled_after_its_start_is_lost_and_not_started_again() -> None:
    hand = waiting("x")
    hand.advance_to(10)
    hand.started()
    report(hand, events.ProcessCancelled("x"))
    assert hand.outcomes == [("x", "lost", NO_EXIT_STATUS)]
    hand.advance_to(20)
    assert hand.starts == ["x"]
