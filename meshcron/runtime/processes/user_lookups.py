"""Looks up the users of jobs in threads, because a directory service such as LDAP can block for minutes."""

from __future__ import annotations

import errno
import os
import time
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Launch
from meshcron.errors import InvalidRequest
from meshcron.runtime.processes.barrier import boot_us
from meshcron.runtime.processes.launch import DIRECTORY_REMEDY, User

WAIT_SECONDS_MAX = 60.0
"""How long a launch may hold its slot without a response. A client needs about 20 s to fail over to another server."""

WAIT_SECONDS_MIN = 1.0
"""Enough for a working lookup. It gets this long even at a start deadline, or when the agent stops."""


class UserLookups:
    """Holds launches until their user is looked up. Those of one user share a thread, and no result is cached."""

    def __init__(self, done: Callable[[Launch, User | Exception | None], None]) -> None:
        """`done` is called on the event loop: with the user, with None if there is none, or with an error."""
        self._done = done
        self.waiting: dict[str, Launch] = {}
        self._timeouts: dict[str, TimerHandle] = {}
        self._threads: dict[str, Thread] = {}
        self._results: SimpleQueue[tuple[str, User | None]] = SimpleQueue()

    def add(self, launch: Launch, loop: AbstractEventLoop) -> None:
        """Look up the user of a launch, or join the lookup that is in progress."""
        name = launch.run_as_user
        if name not in self._threads:
            thread = Thread(target=self._look_up, args=(name, loop), name="user-lookup", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the limit on threads is reached
                loop.call_soon(self._fail, launch.execution_id, OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)))
            else:
                self._threads[name] = thread
        seconds = WAIT_SECONDS_MAX
        if launch.deadline_boot_us:
            left = (launch.deadline_boot_us - boot_us()) / SECOND_US
            seconds = min(seconds, max(left, WAIT_SECONDS_MIN))
        error = InvalidRequest("run_as_user", f"the lookup of user {name!r} timed out", DIRECTORY_REMEDY)
        self.waiting[launch.execution_id] = launch
        self._timeouts[launch.execution_id] = loop.call_later(seconds, self._fail, launch.execution_id, error)

    def remove(self, execution_id: str) -> Launch | None:
        """Stop holding a launch, and return it. Its thread cannot be interrupted."""
        if timeout := self._timeouts.pop(execution_id, None):
            timeout.cancel()
        return self.waiting.pop(execution_id, None)

    def close(self) -> None:
        """Wait briefly for the lookups, and drop the launches that get no result. `done` is never called later."""
        until = time.monotonic() + WAIT_SECONDS_MIN
        for thread in self._threads.values():
            thread.join(until - time.monotonic())
        self._deliver()
        for execution_id in list(self.waiting):
            self.remove(execution_id)

    def _look_up(self, name: str, loop: AbstractEventLoop) -> None:
        self._results.put((name, User.named(name)))
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        while not self._results.empty():
            name, user = self._results.get()
            del self._threads[name]
            for launch in list(self.waiting.values()):
                if launch.run_as_user == name and self.remove(launch.execution_id):
                    self._done(launch, user)

    def _fail(self, execution_id: str, error: Exception) -> None:
        if launch := self.remove(execution_id):
            self._done(launch, error)
