"""Sends the `disk_full` notification when the disk is full or has become read-only.

The agent may stop at its next write, so the notification bypasses the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import READ_ONLY, Message, Notice, Receiver, SendResult, gets_disk_full
from meshcron.files import REPAIR_DISK, is_read_only
from meshcron.runtime.tasks import Tasks

RETRY_SECONDS = (2, 10, 60, 600, 3600)
"""The delays before the retries of a delivery."""

CLOSE_SECONDS = 10.0
"""How long an agent that stops waits for the first delivery attempts."""

ADVICE = "The agent is using its reserve, and stops when that is used up. Free some space for {data_dir}."
FULL_ADVICE = "The agent has stopped, and starts no jobs. Free some space for {data_dir}."
READ_ONLY_ADVICE = f"The agent has stopped, and starts no jobs. It cannot write to {{data_dir}}: {REPAIR_DISK}."

Deliver = Callable[[Message, Receiver], Awaitable[SendResult]]


class DiskAlert:
    """Notifies the receivers of `machine_down`, because the machine is about to go down."""

    def __init__(self, agent: str, data_dir: Path, is_full: Callable[[], bool]) -> None:
        self._agent = agent
        self._data_dir = data_dir
        self._is_full = is_full
        self._was_full = is_full()
        self._receivers: Callable[[], Mapping[str, Receiver]] = dict
        self._deliver: Deliver
        self._tasks = Tasks()
        self._first_attempts: list[asyncio.Future[None]] = []

    def deliver_with(self, receivers: Callable[[], Mapping[str, Receiver]], deliver: Deliver) -> None:
        """Enable the alert. Only a replica knows the receivers."""
        self._receivers, self._deliver = receivers, deliver

    def reserve_released(self, wall_us: int, new_id: Callable[[], str]) -> None:
        """Send the alert for an agent that continues on its reserve."""
        self._start(ADVICE, "", wall_us, new_id)

    def write_failed(self, wall_us: int, new_id: Callable[[], str]) -> None:
        """Send the alert for an agent that stops, unless each restart would repeat it.

        No agent starts on a read-only disk, but one may start on a disk that is still full.
        """
        if is_read_only(self._data_dir):
            self._start(READ_ONLY_ADVICE, READ_ONLY, wall_us, new_id)
        elif self._is_full() and not (self._was_full or self._first_attempts):
            self._start(FULL_ADVICE, "", wall_us, new_id)

    def _start(self, advice: str, status: str, wall_us: int, new_id: Callable[[], str]) -> None:
        reason = advice.format(data_dir=self._data_dir)
        notice = Notice(event="disk_full", job="", agent=self._agent, at_wall_us=wall_us, status=status, reason=reason)
        for name, receiver in self._receivers().items():
            if gets_disk_full(receiver):
                message = Message(id=new_id(), receiver=name, notices=(notice,))
                self._first_attempts.append(attempted := asyncio.get_running_loop().create_future())
                self._tasks.start(f"disk alert to {name}", self._send(message, receiver, attempted))

    async def _send(self, message: Message, receiver: Receiver, attempted: asyncio.Future[None]) -> None:
        result = await self._deliver(message, receiver)
        attempted.set_result(None)
        for seconds in RETRY_SECONDS:
            if result.deferred:
                message = replace(message, to=",".join(result.deferred))
            elif not result.error or result.is_final:
                return
            await asyncio.sleep(max(seconds, result.retry_after_us / SECOND_US))
            result = await self._deliver(message, receiver)

    async def close(self) -> None:
        """Wait for the first attempts, then cancel the retries."""
        if self._first_attempts:
            await asyncio.wait(self._first_attempts, timeout=CLOSE_SECONDS)
        await self._tasks.close()
