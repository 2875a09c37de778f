"""Finds jobs whose processes together exceed the job's memory limit, by checking once per second.

processes.py kills such jobs. A limit on the address space (RLIMIT_AS) would not work: Go and Java reserve far more than
they use, and the kernel counts each process separately.

The cache of mapped files does not count, because the kernel can drop it. Shared memory, including mapped files of a
tmpfs, and the changed pages of a private mapping do count.
"""

from __future__ import annotations

import re
from asyncio import AbstractEventLoop, Future, TimerHandle
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

import structlog
from msgspec import Struct
from msgspec.structs import replace

from meshcron.runtime.processes.host.table import PROC, ProcessCriteria, ProcessStat, Table, user_of

LOOK_SECONDS = 1.0
"""The time between two checks."""

_MAPPINGS = "smaps_rollup" if (PROC / "self" / "smaps_rollup").exists() else "smaps"
"""The file with a process's proportional set size. Linux before 4.14 has only the slower one, with each mapping."""

_SIZE_LINE = re.compile(rb"^(\w+):[ \t]+(\d+) kB$", re.MULTILINE)

_log = structlog.get_logger(__name__)


class Limited(Struct, frozen=True):
    """A running execution that has a memory limit."""

    execution_id: str
    criteria: ProcessCriteria
    known: frozenset[ProcessStat]
    bytes_max: int


class Excess(Struct, frozen=True):
    """An execution that has exceeded its memory limit."""

    execution_id: str
    used_bytes: int
    bytes_max: int

    def __str__(self) -> str:
        used, allowed = (size / 2**20 for size in (self.used_bytes, self.bytes_max))
        return f"memory limit: its processes used {used:.0f} MiB together, {allowed:.0f} MiB are allowed"


class MemoryWatch:
    """Periodically checks the executions that `limited` returns, while there are any.

    Calls `exceeded` for each one above its limit.
    """

    def __init__(self, limited: Callable[[], Sequence[Limited]], exceeded: Callable[[Excess], None]) -> None:
        self._limited = limited
        self._exceeded = exceeded
        self._timer: TimerHandle | None = None
        self._closed = False

    def begin(self, loop: AbstractEventLoop) -> None:
        """Start the checks in a second, unless they are already running."""
        if self._timer is None:
            self._timer = loop.call_later(LOOK_SECONDS, self._look, loop)

    def close(self) -> None:
        """Stop the checks."""
        self._closed = True
        if self._timer:
            self._timer.cancel()

    def _look(self, loop: AbstractEventLoop) -> None:
        limited = self._limited()
        if not limited:
            self._timer = None
            return

        def on_memory_checked(found: Future[list[Excess]]) -> None:
            if self._closed:
                return
            self._timer = loop.call_later(LOOK_SECONDS, self._look, loop)
            with suppress(OSError):  # out of descriptors: the next check tries again
                for excess in found.result():
                    self._exceeded(excess)

        # Use a thread, because the kernel takes milliseconds to add up the pages of a large process.
        try:
            loop.run_in_executor(None, excesses, limited).add_done_callback(on_memory_checked)
        except RuntimeError as error:  # the limit on threads is reached
            _log.warning("cannot check the memory limits of jobs; raise ulimit -u or TasksMax", why=str(error))
            self._timer = loop.call_later(LOOK_SECONDS, self._look, loop)


def excesses(limited: Iterable[Limited]) -> list[Excess]:
    """Return the executions that currently exceed their memory limit. Raises OSError."""
    table = Table.taken()
    found = []
    for execution in limited:
        used_bytes = memory_of(_counted(execution, table), execution.bytes_max)
        if used_bytes > execution.bytes_max:
            found.append(Excess(execution.execution_id, used_bytes, execution.bytes_max))
    return found


def _counted(execution: Limited, table: Table) -> list[int]:
    """Return the PIDs whose memory counts for an execution.

    Every user can give a process the execution's mark, and so get the job killed. A process that is linked only by the
    mark therefore counts only if its user also runs another process of the execution.
    """
    certain = table.family(replace(execution.criteria, mark=b""), execution.known)
    marked = table.family(execution.criteria, execution.known) - certain
    users = {user_of(stat.pid) for stat in certain} if marked else set()
    return [stat.pid for stat in certain] + [stat.pid for stat in marked if user_of(stat.pid) in users]


def memory_of(pids: Sequence[int], enough_bytes: int) -> int:
    """Return the memory that these processes use together.

    The sum of their resident sizes (RSS) is cheap, but counts shared pages once per process. The exact sum (PSS) is
    computed only if the RSS sum exceeds `enough_bytes`.
    """
    rough_bytes = sum(map(_resident_bytes, pids))
    return rough_bytes if rough_bytes <= enough_bytes else sum(map(_share_bytes, pids))


def _resident_bytes(pid: int) -> int:
    """Return the resident size (RSS) of a process, without the cache of mapped files."""
    try:
        sizes = _sizes(pid, "status")
    except OSError:  # the process is gone
        return 0
    return sizes[b"VmRSS"] - sizes[b"RssFile"]


def _share_bytes(pid: int) -> int:
    """Return the proportional set size (PSS) of a process, without the cache of mapped files.

    The PSS divides each shared page among its users.
    """
    try:
        sizes = _sizes(pid, _MAPPINGS)
    except OSError:  # it belongs to another user
        return _resident_bytes(pid)
    if b"Pss_File" not in sizes:  # before Linux 5.3; both figures are upper bounds
        return min(sizes[b"Pss"], _resident_bytes(pid))
    return sizes[b"Pss"] - sizes[b"Pss_File"]


def _sizes(pid: int, file: str) -> Counter[bytes]:
    """Add up the lines such as `Pss: 12 kB` of a process's file, by name and in bytes. Raises OSError."""
    sizes: Counter[bytes] = Counter()
    for name, kib in _SIZE_LINE.findall((PROC / str(pid) / file).read_bytes()):
        sizes[name] += int(kib) * 1024
    return sizes
