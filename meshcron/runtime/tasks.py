"""Runs named background tasks, logs their failures, and cancels them on close."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

import structlog

log = structlog.get_logger("meshcron")

_BEGAN_SECONDS = time.monotonic()
"""The phase of periodic checks.

It differs for each process, so that the agents on one machine do not all wake at once.
"""


def seconds_to_check(every_seconds: float, now_seconds: float) -> float:
    """Return the time until the next periodic check. `now_seconds` is the event loop's time.

    Checks with the same interval are aligned, so an idle agent wakes once for all of them.
    """
    return every_seconds - (now_seconds - _BEGAN_SECONDS) % every_seconds


async def next_check(every_seconds: float) -> None:
    """Sleep until the next periodic check."""
    await asyncio.sleep(seconds_to_check(every_seconds, asyncio.get_running_loop().time()))


class Tasks:
    """A group of background tasks that are cancelled together. Use it only on the event loop's thread."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()

    def start(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the background. An exception in it is logged."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._running.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("a background task failed", task=task.get_name(), exc_info=error)

    async def close(self) -> None:
        """Cancel the remaining tasks, and wait until they have finished."""
        running = list(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
