"""Spawns job processes in threads, because each spawn waits for the kernel and must not block the event loop."""

from __future__ import annotations

import errno
import os
import time
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

import structlog
from msgspec import Struct

from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.agent_limits import use_job_priority
from meshcron.runtime.processes.host.table import TICK_NS, process_stat
from meshcron.runtime.processes.launch import Plan
from meshcron.runtime.processes.sender.client import Senders
from meshcron.runtime.processes.sender.submit import Submitted, submit
from meshcron.runtime.processes.spawn import Copier, spawn

THREADS = 4
"""The number of concurrent spawns.

A spawn mostly waits for the scheduler, from 0.3 ms to several ms. Parallel spawns use no more CPU time than sequential
ones.
"""

_log = structlog.get_logger(__name__)

DEFECT = "internal error in meshcron, please report it"


class Spawned(Struct, frozen=True):
    """The result of a successful spawn: a running wrapper shell (trampoline)."""

    pid: int
    start: int
    """The process's start time in clock ticks since boot, as /proc shows it.

    If /proc could not be read, the value is slightly too early. It is never 0, or the timeout would have passed before
    the process began.
    """
    pidfd: int
    """The process's pidfd, or -1 if it could not be opened. The recipient of this object must close it."""
    wall_us: int
    """The wall-clock time just after the spawn."""
    copier: Copier


Outcome = Spawned | Submitted | Exception
"""The result of a spawn.

An OSError means that nothing ran. Any other exception is a bug, and the process may be running.
"""


class _Wanted(Struct, frozen=True):
    execution_id: str
    plan: Plan
    directory: str


class Spawner:
    """Starts job processes in worker threads.

    After each attempt, `done(execution_id, outcome)` is called on the event loop's thread.
    """

    def __init__(self, done: Callable[[str, Outcome], None], wall_clock_us: Callable[[], int]) -> None:
        self._done = done
        self._wall_clock_us = wall_clock_us
        self._wanted: SimpleQueue[_Wanted | None] = SimpleQueue()
        self._outcomes: deque[tuple[str, Outcome]] = deque()
        self._threads: list[Thread] = []
        self._coming = False
        self._loop: AbstractEventLoop

    def start(self, loop: AbstractEventLoop) -> None:
        """Set the event loop. The threads are created only at the first spawn."""
        self._loop = loop

    def spawn(self, execution_id: str, plan: Plan, directory: str) -> None:
        """Queue the start of the process that `plan` describes. Starts begin in the order of the calls."""
        with suppress(RuntimeError):  # the limit on threads is reached: the next call tries again
            while len(self._threads) < self._thread_count():
                thread = Thread(target=self._run, name=f"spawner-{len(self._threads)}", daemon=True)
                thread.start()
                self._threads.append(thread)
        if self._threads:
            self._wanted.put(_Wanted(execution_id, plan, directory))
        else:
            self._done(execution_id, OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)))

    def close(self) -> None:
        """Wait for the queued spawns, which takes a few milliseconds, and stop the threads.

        `done` is called for them before this returns, never later.
        """
        for _ in self._threads:
            self._wanted.put(None)
        for thread in self._threads:
            thread.join()
        self._threads.clear()
        self._deliver()

    def _thread_count(self) -> int:
        return THREADS

    def _run(self) -> None:
        use_job_priority()
        while (wanted := self._wanted.get()) is not None:
            try:
                outcome = self._start(wanted)
            except Exception as error:  # noqa: BLE001 - the execution would stay armed if this thread ended
                _log.exception(DEFECT, execution=wanted.execution_id)
                outcome = error
            self._outcomes.append((wanted.execution_id, outcome))
            if not self._coming:
                self._coming = True
                with suppress(RuntimeError):  # the loop is closed, so this spawner is closing too
                    self._loop.call_soon_threadsafe(self._deliver)

    def _start(self, wanted: _Wanted) -> Outcome:
        before_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        try:
            pid, copier = spawn(wanted.plan, wanted.directory)
        except OSError as error:
            return error
        after_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        wall_us, start = self._wall_clock_us(), _start_ticks(pid, before_ns, after_ns)
        return Spawned(pid, start, syscalls.try_pidfd_open(pid), wall_us, copier)

    def _deliver(self) -> None:
        # Clear the flag first, so that each new outcome is either delivered here or triggers another call.
        self._coming = False
        while self._outcomes:
            self._done(*self._outcomes.popleft())


class Submitter(Spawner):
    """Passes requests to the sender. It has a thread of its own, so that no command waits for the sender's start."""

    def __init__(self, done: Callable[[str, Outcome], None], wall_clock_us: Callable[[], int]) -> None:
        super().__init__(done, wall_clock_us)
        self._senders = Senders()

    def close(self) -> None:
        """Pass on the queued requests. The sender then finishes them, and exits."""
        super().close()
        self._senders.retire()

    def _thread_count(self) -> int:
        return 1

    def _start(self, wanted: _Wanted) -> Outcome:
        try:
            submitted = submit(wanted.plan, wanted.directory, self._senders, self._wall_clock_us)
        except OSError as error:
            return error
        return submitted or super()._start(wanted)


def _start_ticks(pid: int, before_ns: int, after_ns: int) -> int:
    """Return a new process's start time as /proc shows it, in kernel clock ticks since boot.

    `before_ns` and `after_ns` are CLOCK_BOOTTIME before and after the fork. If both fall into the same clock tick, that
    is the result, which saves a read of /proc that takes as long as the fork. If /proc cannot be read (no free
    descriptor), `before_ns` is used.
    """
    start = before_ns // TICK_NS
    if start == after_ns // TICK_NS:
        return start
    stat = process_stat(pid)
    return stat.start if stat else start
