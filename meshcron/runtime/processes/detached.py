"""Stops the *detached* processes of an execution: the descendants of its command that have left its process group.

The TERM to the group misses them. Their parent may forward it, and many programs abort their cleanup at a second TERM.
So they get their own only when the group has exited, or has had its time.
"""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import msgspec

from meshcron.domain.constants import GRACE_US
from meshcron.runtime.processes.host.table import ProcessStat, Table, signal_process

FORWARD_US = GRACE_US // 2
"""How long the process group may take to stop the detached processes itself. They have the other half until KILL."""


class _Stored(msgspec.Struct, frozen=True):
    processes: frozenset[ProcessStat] = frozenset()
    """Those that were detached at the time of a signal. One that starts later may be a service that a trap restarts."""
    term_due_us: int = 0
    """The monotonic time at which they get TERM at the latest; 0 = they have got it."""


class DetachedProcesses:
    """The detached processes of an execution that is being stopped.

    Nothing links them to the execution once their parent has exited. So they are stored in its stop mark, where a
    restarted agent finds them.
    """

    def __init__(self, group: int, stop_mark: Path) -> None:
        """Read what an earlier agent has stored in `stop_mark`, which must be from this boot."""
        self._group = group
        self._stop_mark = stop_mark
        self._stored = _Stored()
        with suppress(OSError, msgspec.DecodeError):  # the mark is empty unless there are detached processes
            self._stored = msgspec.json.decode(stop_mark.read_bytes(), type=_Stored)

    def add(self, descendants: frozenset[ProcessStat]) -> None:
        """Remember those of the wrapper shell's descendants that a signal to the process group has just missed."""
        missed = frozenset(stat for stat in descendants if _has_left(stat.pid, self._group))
        if not missed:
            return
        if self._stored.processes:
            term_due_us = self._stored.term_due_us
        elif missed == descendants:  # the command itself has left, as `timeout` does, so nobody can forward the signal
            term_due_us = _monotonic_us()
        else:
            term_due_us = _monotonic_us() + FORWARD_US
        self._store(self._stored.processes | missed, term_due_us)

    def running(self, table: Table) -> frozenset[ProcessStat]:
        """Return the detached processes that still run, and their descendants."""
        return table.with_descendants(self._stored.processes)

    def is_term_due(self) -> bool:
        """Whether they have had no TERM yet, and the process group has exited or has used up its time."""
        if not self._stored.term_due_us:
            return False
        return _monotonic_us() >= self._stored.term_due_us or not _has_members(self._group)

    def terminate(self, table: Table) -> None:
        """Send TERM, and CONT because a suspended process would not react otherwise."""
        for stat in self.running(table):
            signal_process(stat, signal.SIGTERM)
            signal_process(stat, signal.SIGCONT)
        self._store(self._stored.processes, 0)

    def _store(self, processes: frozenset[ProcessStat], term_due_us: int) -> None:
        self._stored = _Stored(processes, term_due_us)
        with suppress(OSError):  # a full disk must not prevent stopping a job
            self._stop_mark.write_bytes(msgspec.json.encode(self._stored))


def _monotonic_us() -> int:
    return time.monotonic_ns() // 1000


def _has_left(pid: int, group: int) -> bool:
    """Whether a process exists, and is outside a process group."""
    try:
        return os.getpgid(pid) != group
    except ProcessLookupError:
        return False


def _has_members(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # they run as another user
        return True
    return True
