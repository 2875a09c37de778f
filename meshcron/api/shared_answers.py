"""What is the same for everybody is looked up once for all pages that ask within a second.

So fifty open pages cost the agent little more than one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from msgspec import Struct

from meshcron.api.changes import Changes

KEPT_SECONDS = 1.0
"""How old an answer may be. Whoever follows the events asks no more often."""

Value = TypeVar("Value")


class CachedAnswer(Struct, frozen=True):
    """What was found, or will be in a moment."""

    found: asyncio.Future[Any]
    turn: int
    """The last turn of the events before somebody looked."""
    looked_at: float


class SharedAnswers:
    """The last answer to each question. It holds nothing that depends on who asks."""

    def __init__(self, changes: Changes, monotonic: Callable[[], float]) -> None:
        self._changes = changes
        self._monotonic = monotonic
        self._known: dict[str, CachedAnswer] = {}
        self._one_by_one = asyncio.Lock()

    async def get(self, question: str, look: Callable[[], Awaitable[Value]], *, anew: bool) -> Value:
        """What `look` finds. Without `anew` it may be up to a second old, but never older than the last event that was
        told: whoever heard of a change sees it."""
        known, now = self._known.get(question), self._monotonic()
        if anew or known is None or known.turn != self._changes.turns or now - known.looked_at >= KEPT_SECONDS:
            known = CachedAnswer(asyncio.get_running_loop().create_future(), self._changes.turns, now)
            self._known[question] = known
            try:
                known.found.set_result(await look())
            except Exception as error:  # noqa: BLE001 - everybody who waits hears of it
                del self._known[question]
                known.found.set_exception(error)
        found: Value = await asyncio.shield(known.found)  # others wait for it, too
        async with self._one_by_one:  # all of them go on now, and each may take a millisecond: the loop also schedules
            await asyncio.sleep(0)
        return found
