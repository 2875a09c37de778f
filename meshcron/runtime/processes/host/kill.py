"""Kills several processes so that none of them can react to the end of another."""

from __future__ import annotations

import signal
from collections.abc import Iterable
from contextlib import suppress

from meshcron.runtime.processes.host.table import ProcessStat, Table, signal_process

SEARCHES_MAX = 5
"""The most searches for new descendants. A stopped process cannot fork, so one or two are usually enough."""


def kill_together(stats: Iterable[ProcessStat]) -> None:
    """Kill processes and their descendants. No reader of a pipe between them sees the end of its input.

    All are stopped before the first is killed. Children are killed before their parents, because the kernel resumes
    a stopped process group when it loses its parent (see "orphaned" in _exit(2)).
    """
    remaining = _stop(stats)
    while remaining:
        parents = {stat.parent for stat in remaining.values()}
        childless = [pid for pid in remaining if pid not in parents]
        for pid in childless or list(remaining):  # a reused PID can look like a cycle
            signal_process(remaining.pop(pid), signal.SIGKILL)


def _stop(stats: Iterable[ProcessStat]) -> dict[int, ProcessStat]:
    """Send SIGSTOP to processes and to their descendants, and return them by PID."""
    stopped: dict[int, ProcessStat] = {}
    for _ in range(SEARCHES_MAX):
        if not (running := [stat for stat in stats if stat.pid not in stopped]):
            break
        for stat in running:
            signal_process(stat, signal.SIGSTOP)
            stopped[stat.pid] = stat
        with suppress(OSError):  # out of descriptors
            stats = Table.taken().with_descendants(stopped.values())
    return stopped
