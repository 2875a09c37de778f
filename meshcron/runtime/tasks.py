"""Background tasks with a name and an owner: a failure is heard, and closing ends them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

import structlog

log = structlog.get_logger("meshcron")

_BEGAN_SECONDS = time.monotonic()
"""Another moment in each agent, so that those on one machine do not all wake at once."""


def seconds_to_look(every_seconds: float, now_seconds: float) -> float:
    """How long to sleep until it is time to look again. All that look equally often do so in the same moment, and an
    agent with nothing to do wakes once for all of them. `now_seconds` is the loop's time."""
    return every_seconds - (now_seconds - _BEGAN_SECONDS) % every_seconds


async def next_look(every_seconds: float) -> None:
    """Sleep until it is time to look again."""
    await asyncio.sleep(seconds_to_look(every_seconds, asyncio.get_running_loop().time()))


class Tasks:
    """Everything one owner has running. On the loop's thread only."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()

    def start(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        """Let it run by itself. An exception that leaves it is logged, never lost."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._running.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("a background task failed", task=task.get_name(), exc_info=error)

    async def close(self) -> None:
        """Cancel what still runs, and wait for its end."""
        running = list(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
