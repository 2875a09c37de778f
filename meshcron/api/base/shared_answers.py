"""Caches results that are the same for all users, for up to a second.

So fifty open pages cost the agent little more than one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from msgspec import Struct

from meshcron.api.base.changes import Changes

KEPT_SECONDS = 1.0
"""The maximum age of a result. A client that follows the events asks at most this often."""

Value = TypeVar("Value")


class CachedAnswer(Struct, frozen=True):
    """A result that is ready or is being computed."""

    found: asyncio.Future[Any]
    turn: int
    """The value of `Changes.turns` when the computation began."""
    looked_at: float

    def is_usable(self, turn: int, now: float) -> bool:
        """Whether the result is recent enough, and its computation has not failed."""
        failed = self.found.done() and (self.found.cancelled() or self.found.exception() is not None)
        return not failed and self.turn == turn and now - self.looked_at < KEPT_SECONDS


class SharedAnswers:
    """Caches the last result of each query. A result must not depend on the caller."""

    def __init__(self, changes: Changes, monotonic: Callable[[], float]) -> None:
        self._changes = changes
        self._monotonic = monotonic
        self._known: dict[str, CachedAnswer] = {}
        self._one_by_one = asyncio.Lock()

    async def get(self, question: str, look: Callable[[], Awaitable[Value]], *, anew: bool) -> Value:
        """The result of `look`. Without `anew` it may be up to a second old. It is never older than the last event that
        was sent, so a client that heard of a change sees the change."""
        known, now = self._known.get(question), self._monotonic()
        if anew or known is None or not known.is_usable(self._changes.turns, now):
            known = CachedAnswer(asyncio.get_running_loop().create_future(), self._changes.turns, now)
            self._known[question] = known
            try:
                known.found.set_result(await look())
            except asyncio.CancelledError:
                known.found.cancel()
                raise
            except Exception as error:  # noqa: BLE001 - all waiting callers get the error
                known.found.set_exception(error)
        if not known.found.done():
            await asyncio.wait([known.found])  # never cancels the future: others wait for it, too
        if known.found.cancelled():
            return await self.get(question, look, anew=False)
        found: Value = known.found.result()
        async with self._one_by_one:  # each caller may take a millisecond, so let the loop schedule between them
            await asyncio.sleep(0)
        return found
