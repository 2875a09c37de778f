"""Aborts the responses that stream or wait, once their token or session is revoked or has expired."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import cache

from meshcron.api.access.auth import Credentials

RECHECK_SECONDS = 2.0
"""How often the credentials of all open responses are checked again."""

RESPONSES_PER_BATCH = 100
"""How many responses are checked in one loop iteration: about 2 ms if each has its own session."""

Abort = Callable[[], None]
"""Closes the connection of a response."""


class Revocations:
    """Watches the open responses. They share one timer, which runs only while there are any."""

    def __init__(self, is_valid: Callable[[Credentials], bool]) -> None:
        self._is_valid = is_valid
        self._open: dict[Abort, Credentials] = {}
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, abort: Abort, credentials: Credentials) -> None:
        """Calls `abort` once the credentials are invalid. Watching a response again has no effect."""
        self._open[abort] = credentials
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECHECK_SECONDS, self._check_all)

    def forget(self, abort: Abort) -> None:
        """Stops watching a response."""
        self._open.pop(abort, None)
        if not self._open and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check_all(self) -> None:
        """Starts a round, in which equal credentials are checked once."""
        self._timer = asyncio.get_running_loop().call_later(RECHECK_SECONDS, self._check_all)
        self._check(list(self._open), cache(self._is_valid))

    def _check(self, responses: Sequence[Abort], is_valid: Callable[[Credentials], bool]) -> None:
        loop = asyncio.get_running_loop()
        if rest := responses[RESPONSES_PER_BATCH:]:
            loop.call_soon(self._check, rest, is_valid)
        for abort in responses[:RESPONSES_PER_BATCH]:
            if (credentials := self._open.get(abort)) and not is_valid(credentials):
                self.forget(abort)
                abort()
