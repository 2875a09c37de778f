"""Searches responses for the patterns of `expectBody`, in child processes of the sender.

Python's `re` holds the interpreter's lock, and cannot be interrupted in a thread. So in the sender itself, one slow
pattern would block every request. Starting Python costs many times a request, so a process serves many searches.
"""

import fcntl
import json
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress

BUSY_SECONDS = 0.1
"""If no process has become free for this long, another is started. So a slow pattern delays others only this much."""

IDLE_MAX = 2
"""How many unused processes are kept."""

METACHARACTERS = frozenset(".^$*+?{[\\|(")

_PROGRAM = """\
import json, os, re, time
os.setsid()
for line in open(0, "rb"):
    pattern, text = json.loads(line)
    before = time.process_time()
    is_found = re.search(pattern, text) is not None
    os.write(0, b"%d %f" % (is_found, time.process_time() - before))
"""
"""Its own session gives it the processor share of one job, instead of a part of the sender's."""

Guard = Callable[[Callable[[], None]], AbstractContextManager[None]]
"""Takes the function that kills a search, for the time of that search. Raises OSError if its request has ended."""


class SearchProcess:
    """A process that searches one text after another."""

    def __init__(self) -> None:
        """Start the process. Raises OSError.

        The kernel kills it when the last writer of a pipe, its *lifeline*, has closed that. So it cannot outlive the
        sender, even in a search that never ends.
        """
        with ExitStack() as stack, ExitStack() as kept:
            self._socket, theirs = socket.socketpair()
            kept.enter_context(self._socket)
            stack.enter_context(theirs)
            lifeline, held = os.pipe2(os.O_CLOEXEC)
            stack.callback(os.close, lifeline)
            kept.callback(os.close, held)
            actions = [(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0), (os.POSIX_SPAWN_DUP2, lifeline, 1)]
            argv = [sys.executable, "-I", "-S", "-c", _PROGRAM]
            self._pid = os.posix_spawn(sys.executable, argv, {}, file_actions=actions)
            kept.callback(os.waitpid, self._pid, 0)
            kept.callback(self.kill)
            fcntl.fcntl(lifeline, fcntl.F_SETOWN, self._pid)
            fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
            self.close = kept.pop_all().close

    def search(self, pattern: str, text: str) -> tuple[bool, float]:
        """Return whether the pattern matches, and the CPU time in seconds. Raises OSError if the process has died."""
        words = []
        with suppress(ConnectionError):
            self._socket.sendall(json.dumps((pattern, text)).encode() + b"\n")
            words = self._socket.recv(64).split()
        if not words:
            raise ChildProcessError("the search process has died")
        return words[0] == b"1", float(words[1])

    def has_exited(self) -> bool:
        """Whether it has died while it was unused, for example for lack of memory."""
        return os.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def kill(self) -> None:
        """Kill the process. Its PID stays reserved until `close`."""
        os.kill(self._pid, signal.SIGKILL)


class Searches:
    """The search processes of a sender. All threads share this."""

    def __init__(self) -> None:
        self._idle: list[SearchProcess] = []
        self._released = threading.Condition()
        self._busy_count = 0
        self._acquired_at = 0.0

    def search(self, pattern: str, text: str, guard: Guard) -> tuple[bool, float]:
        """Return whether the pattern matches, and the CPU time in seconds. Raises OSError."""
        if METACHARACTERS.isdisjoint(pattern):
            return pattern in text, 0.0
        process, is_reusable = self._acquire(), False
        try:
            process = process or SearchProcess()
            with guard(process.kill):
                result = process.search(pattern, text)
            is_reusable = True
            return result
        finally:
            self._release(process, is_reusable=is_reusable)

    def _acquire(self) -> SearchProcess | None:
        """Wait for an unused process. Returns None if the caller should start one."""
        with self._released:
            while self._busy_count and not self._idle:
                seconds = self._acquired_at + BUSY_SECONDS - time.monotonic()
                if seconds <= 0:
                    break
                self._released.wait(seconds)
            self._busy_count += 1
            self._acquired_at = time.monotonic()
            process = self._idle.pop() if self._idle else None
        if process and process.has_exited():
            process.close()
            return None
        return process

    def _release(self, process: SearchProcess | None, *, is_reusable: bool) -> None:
        with self._released:
            self._busy_count -= 1
            self._released.notify()
            if process and is_reusable and len(self._idle) < IDLE_MAX:
                self._idle.append(process)
                return
        if process:
            process.close()
