"""The outbox sends results to the leader in batches, and resends each until it is acknowledged."""

from __future__ import annotations

from meshcron.core.runner.outbox import ANSWER_US, OUTCOMES_PER_MESSAGE, RESEND_US, Outbox
from meshcron.formats.messages import ResultItem


def ended(*names: str) -> Outbox:
    """An outbox with the results of these executions, in this order."""
    outbox = Outbox()
    for name in names:
        outbox.put(ResultItem(execution_id=name, kind="ended"))
    return outbox


def next_batch(outbox: Outbox, now_boot_us: int) -> list[str]:
    """Take the next message, and return its execution ids."""
    return [item.execution_id for item in outbox.take(now_boot_us)]


def test_a_thousand_results_are_sent_as_fast_as_they_are_acknowledged() -> None:
    """An agent has 1,000 results to report, and sends them in batches. As soon as the leader acknowledges one batch,
    the agent sends the next."""
    names = [str(number) for number in range(1_000)]
    outbox = ended(*names)
    sent: list[str] = []
    while batch := next_batch(outbox, 1):
        assert not next_batch(outbox, 1)
        sent += batch
        for name in batch:
            outbox.acknowledge(name)
    assert sent == names
    assert not outbox
    assert outbox.next_wakeup() is None


def test_an_unacknowledged_result_does_not_block_other_results() -> None:
    """The leader ignores a result, or the message is lost. Later results wait only briefly, and the first is resent."""
    outbox = ended("mute")
    assert next_batch(outbox, 1) == ["mute"]
    outbox.put(ResultItem(execution_id="next", kind="ended"))
    assert not next_batch(outbox, ANSWER_US)
    assert outbox.next_wakeup() == 1 + ANSWER_US
    assert next_batch(outbox, 1 + ANSWER_US) == ["next"]
    outbox.acknowledge("next")
    assert outbox.next_wakeup() == 1 + RESEND_US
    assert next_batch(outbox, 1 + RESEND_US) == ["mute"]


def test_all_results_are_resent_after_a_change_of_leader() -> None:
    """The old leader received the results and died. After one resend interval, all are sent again without further
    delay."""
    names = [str(number) for number in range(3 * OUTCOMES_PER_MESSAGE)]
    outbox = ended(*names)
    at = 1
    for _ in range(3):
        assert next_batch(outbox, at)
        at += ANSWER_US
    at += RESEND_US
    again: list[str] = []
    while batch := next_batch(outbox, at):
        again += batch
        for name in batch:
            outbox.acknowledge(name)
    assert again == names
