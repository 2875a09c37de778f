"""Sends the `disk_full` notification when the agent releases its reserve, which happens at most once after each start.

The agent may stop at its next write, so the notification bypasses the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import Message, Notice, Receiver, SendResult
from meshcron.runtime.tasks import Tasks

RETRY_SECONDS = (2, 10, 60, 600, 3600)
"""The delays before the retries of a delivery."""

CLOSE_SECONDS = 10.0
"""How long an agent that stops waits for the first delivery attempts."""

ADVICE = "The agent is using its reserve, and stops when that is used up. Free some space for {data_dir}."

Deliver = Callable[[Message, Receiver], Awaitable[SendResult]]


class DiskAlert:
    """Notifies the receivers of `machine_down`, because the machine is about to go down.

    A ping receiver is left out, because no later event would report the recovery.
    """

    def __init__(self, agent: str, data_dir: str) -> None:
        self._notice = Notice(
            event="disk_full", job="", agent=agent, at_wall_us=0, reason=ADVICE.format(data_dir=data_dir)
        )
        self._receivers: Callable[[], Mapping[str, Receiver]] = dict
        self._deliver: Deliver
        self._tasks = Tasks()
        self._first_attempts: list[asyncio.Future[None]] = []

    def deliver_with(self, receivers: Callable[[], Mapping[str, Receiver]], deliver: Deliver) -> None:
        """Enable the alert. Only a replica knows the receivers."""
        self._receivers, self._deliver = receivers, deliver

    def send(self, wall_us: int, new_id: Callable[[], str]) -> None:
        """Start the deliveries."""
        for name, receiver in self._receivers().items():
            if "machine_down" in receiver.on and receiver.to and receiver.kind != "ping":
                message = Message(id=new_id(), receiver=name, notices=(replace(self._notice, at_wall_us=wall_us),))
                self._first_attempts.append(attempted := asyncio.get_running_loop().create_future())
                self._tasks.start(f"disk alert to {name}", self._send(message, receiver, attempted))

    async def _send(self, message: Message, receiver: Receiver, attempted: asyncio.Future[None]) -> None:
        result = await self._deliver(message, receiver)
        attempted.set_result(None)
        for seconds in RETRY_SECONDS:
            if not result.error or result.is_final or result.is_partial:
                return
            await asyncio.sleep(max(seconds, result.retry_after_us / SECOND_US))
            result = await self._deliver(message, receiver)

    async def close(self) -> None:
        """Wait for the first attempts, then cancel the retries."""
        if self._first_attempts:
            await asyncio.wait(self._first_attempts, timeout=CLOSE_SECONDS)
        await self._tasks.close()
