"""Outcomes leave together, and each until it is acknowledged."""

from __future__ import annotations

from meshcron.core.runner.outbox import ANSWER_US, OUTCOMES_PER_MESSAGE, RESEND_US, Outbox
from meshcron.formats.messages import ResultItem


def ended(*names: str) -> Outbox:
    """Executions that have ended, in this order."""
    outbox = Outbox()
    for name in names:
        outbox.put(ResultItem(execution_id=name, kind="ended"))
    return outbox


def told(outbox: Outbox, now_boot_us: int) -> list[str]:
    """Whose outcomes are in the next message."""
    return [item.execution_id for item in outbox.take(now_boot_us)]


def test_a_thousand_outcomes_leave_as_fast_as_they_are_acknowledged() -> None:
    """1,000 jobs were due at one instant. The next message follows each acknowledgement at once: no second passes."""
    names = [str(number) for number in range(1_000)]
    outbox = ended(*names)
    sent: list[str] = []
    while some := told(outbox, 1):
        assert not told(outbox, 1)
        sent += some
        for name in some:
            outbox.acknowledged(name)
    assert sent == names
    assert not outbox
    assert outbox.next_wakeup() is None


def test_an_outcome_that_is_never_acknowledged_holds_up_no_other() -> None:
    """Its leader does not take it, or the message was lost. The others wait for a moment, and it is sent again."""
    outbox = ended("mute")
    assert told(outbox, 1) == ["mute"]
    outbox.put(ResultItem(execution_id="next", kind="ended"))
    assert not told(outbox, ANSWER_US)
    assert outbox.next_wakeup() == 1 + ANSWER_US
    assert told(outbox, 1 + ANSWER_US) == ["next"]
    outbox.acknowledged("next")
    assert outbox.next_wakeup() == 1 + RESEND_US
    assert told(outbox, 1 + RESEND_US) == ["mute"]


def test_after_a_change_of_leaders_all_are_sent_again() -> None:
    """The old leader took them and died. Nothing waits for a second more than once."""
    names = [str(number) for number in range(3 * OUTCOMES_PER_MESSAGE)]
    outbox = ended(*names)
    at = 1
    for _ in range(3):
        assert told(outbox, at)
        at += ANSWER_US
    at += RESEND_US
    again: list[str] = []
    while some := told(outbox, at):
        again += some
        for name in some:
            outbox.acknowledged(name)
    assert again == names
