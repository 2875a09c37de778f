"""Holds the results of this agent's executions until the leader has acknowledged them."""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice

from meshcron.core.chunks import MESSAGE_ITEMS_BYTES, chunked, json_bytes
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import ResultItem

RESEND_US = SECOND_US
"""How long to wait for the acknowledgement of a result before it is sent again."""

OUTCOMES_PER_MESSAGE = 200
"""The maximum number of results in one message. The leader commits that many in a few milliseconds."""

ANSWER_US = SECOND_US // 10
"""How long new results wait for the acknowledgement of the previous message, so that they are batched. The wait is
bounded because the leader never acknowledges an execution that belongs to another agent."""


class Outbox:
    """A queue of persisted execution results, which are sent to the leader until it acknowledges them."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[str, ResultItem] = OrderedDict()
        """The results to send next, for the first time or again."""
        self._sent: OrderedDict[str, tuple[int, ResultItem]] = OrderedDict()
        """The results that were sent but not acknowledged, oldest first, with their send times."""
        self._last: set[str] = set()
        """The ids of the unacknowledged results in the last message."""
        self._last_boot_us = 0

    def __len__(self) -> int:
        return len(self._waiting) + len(self._sent)

    def put(self, item: ResultItem) -> None:
        self._waiting[item.execution_id] = item

    def acknowledge(self, execution_id: str) -> None:
        self._waiting.pop(execution_id, None)
        self._sent.pop(execution_id, None)
        self._last.discard(execution_id)

    def next_wakeup(self) -> int | None:
        """Return the monotonic time at which the next message is due, or None if the outbox is empty."""
        if self._waiting:
            return self._last_boot_us + ANSWER_US if self._last else 0
        if self._sent:
            return next(iter(self._sent.values()))[0] + RESEND_US
        return None

    def take(self, now_boot_us: int) -> tuple[ResultItem, ...]:
        """Return the next batch of results and mark it as sent. The batch is empty if nothing is due."""
        while self._sent and next(iter(self._sent.values()))[0] + RESEND_US <= now_boot_us:
            execution_id, (_, item) = self._sent.popitem(last=False)
            self._waiting[execution_id] = item
            self._last.discard(execution_id)
        if not self._waiting or (self._last and now_boot_us < self._last_boot_us + ANSWER_US):
            return ()
        oldest = islice(self._waiting.values(), OUTCOMES_PER_MESSAGE)
        some = next(chunked(oldest, json_bytes, MESSAGE_ITEMS_BYTES))
        for item in some:
            del self._waiting[item.execution_id]
            self._sent[item.execution_id] = now_boot_us, item
        self._last, self._last_boot_us = {item.execution_id for item in some}, now_boot_us
        return tuple(some)
