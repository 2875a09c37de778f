"""Decides how an agent ends: on a signal, on a failure, or to start over as a newcomer."""

from __future__ import annotations

import asyncio
import os
import signal

START_OVER = -1
"""Not an exit code: begin again as a newcomer."""


class Shutdown:
    """Holds the reason why the agent ends. The first reason wins. Create it while the loop runs."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._code: asyncio.Future[int] = loop.create_future()
        self.failure = ""
        """The failure that ends the agent."""
        self.restart_reason = ""
        """Why the agent starts over as a newcomer."""

    @property
    def decided(self) -> bool:
        """Whether the agent is ending."""
        return self._code.done()

    async def code(self) -> int:
        """Wait for the shutdown. Returns the exit code, or START_OVER."""
        return await self._code

    def listen(self) -> None:
        """Make SIGTERM and SIGINT shut the agent down. May be called twice."""
        for number in (signal.SIGTERM, signal.SIGINT):
            self._loop.add_signal_handler(number, self._asked)

    def halt(self, why: str) -> None:
        """End the agent with exit code 1 because of a failure."""
        if not self._code.done():
            self.failure = why
            self._code.set_result(1)

    def start_over(self, why: str) -> None:
        """End the agent, to set its database aside (recovery/quarantine.py) and start it as a newcomer."""
        if not self._code.done():
            self.restart_reason = why
            self._code.set_result(START_OVER)

    def _asked(self) -> None:
        if self._code.done():
            os._exit(0)  # a second TERM exits at once
        self._code.set_result(0)
