"""Caches results that are the same for all users, so that fifty open pages cost little more than one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from meshcron.api.base.changes import Changes
from meshcron.cache import SharedResults
from meshcron.pacing import Turnstile

MAX_AGE_SECONDS = 1.0
"""A client that follows the events reloads at most this often."""

RESULTS_MAX = 32


class SharedAnswers:
    """Caches the last result of each query. A result must not depend on the caller."""

    def __init__(self, changes: Changes, monotonic: Callable[[], float]) -> None:
        self._changes = changes
        self._results: SharedResults[str, Any] = SharedResults(RESULTS_MAX, monotonic, lambda _: MAX_AGE_SECONDS)
        self._turnstile = Turnstile()

    async def get[Value](self, key: str, compute: Callable[[], Awaitable[Value]], *, refresh: bool) -> Value:
        """The result of `compute`. Without `refresh` it may be up to a second old. It is never older than the last
        event that was sent, so a client that was notified of a change sees the change."""
        result: Value = await self._results.get(key, self._changes.turns, compute, refresh=refresh)
        await self._turnstile.wait()  # each caller then renders a page
        return result
