"""Event loops with a clock that the test controls, so that no result depends on the load of the machine."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

ITERATION_SECONDS = 1e-6
"""The virtual duration of one loop iteration. Without it, a timer with a tiny delay could repeat forever."""


class _SkippingSelector(selectors.DefaultSelector):
    """Adds a timeout to `now` instead of waiting for it."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(None if timeout is None else 0)
        self.now += ITERATION_SECONDS if ready or not timeout else timeout
        return ready


class _VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._skipping = _SkippingSelector()
        super().__init__(self._skipping)

    def time(self) -> float:
        return self._skipping.now


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but the clock jumps to the next timer whenever all tasks wait.

    Do not use it for code that waits for a thread or a process: its timeouts would expire immediately.
    """
    with asyncio.Runner(loop_factory=_VirtualLoop) as runner:
        return runner.run(main)


class AdvanceableLoop(asyncio.SelectorEventLoop):
    """A loop in real time whose clock another thread can advance. Use it for servers with real sockets."""

    _offset = 0.0

    def time(self) -> float:
        return super().time() + self._offset

    def advance(self, seconds: float) -> None:
        """Advance the clock, which fires the timers that become due."""

        def add() -> None:
            self._offset += seconds

        self.call_soon_threadsafe(add)
