"""Reads the process table from /proc, and finds the processes of an execution.

PIDs are reused, so a PID identifies a process only together with its start time. A job's wrapper shell (the trampoline)
is also identified by its arguments, which name the directory of its execution.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.network_mounts import NetworkMounts

PROC = Path("/proc")

ENV_MARK = "MESHCRON_EXECUTION"
"""The environment variable that identifies a job's process after it has left its session."""

_READ_BYTES = 4096
"""A read size that is enough for any /proc/PID/stat."""

_NETWORK = NetworkMounts()

TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
"""The unit of a process's start time (proc(5), field 22)."""


class ProcessStat(Struct, frozen=True):
    """The part of /proc/PID/stat (proc(5)) that is used here. `start` is in clock ticks since boot."""

    pid: int
    state: str
    parent: int
    session: int
    start: int


def parse_stat(data: bytes) -> ProcessStat:
    """Parse the content of /proc/PID/stat. The process name in it may contain parentheses and spaces.

    The state there is that of the main thread. If only that thread has exited, the process is no zombie.
    """
    pid, _, rest = data.partition(b" ")
    fields = rest[rest.rindex(b")") + 2 :].split()
    state = "S" if fields[0] == b"Z" and int(fields[17]) > 1 else fields[0].decode()
    return ProcessStat(int(pid), state, int(fields[1]), int(fields[3]), int(fields[19]))


def process_stat(pid: int) -> ProcessStat | None:
    """Read /proc/PID/stat. Returns None if the process does not exist."""
    try:
        fd = os.open(f"/proc/{pid}/stat", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        return parse_stat(os.read(fd, _READ_BYTES))
    except OSError:  # it exited between the two calls
        return None
    finally:
        os.close(fd)


def threads_of(uid: int) -> int:
    """Count the threads that run as a user, which is the number that the kernel compares with RLIMIT_NPROC.

    Takes about 20 us per process on the machine.
    """
    count, own = 0, b"\nUid:\t%d\t" % uid
    for pid in _pids():
        with suppress(OSError):  # the process is gone
            fd = os.open(f"/proc/{pid}/status", os.O_RDONLY | os.O_CLOEXEC)
            try:
                status = os.read(fd, _READ_BYTES)
            finally:
                os.close(fd)
            if own in status:
                count += int(status.partition(b"\nThreads:\t")[2].split(maxsplit=1)[0])
    return count


def user_of(pid: int) -> int | None:
    """Return the real UID of a process, or None if it is gone."""
    try:
        status = (PROC / str(pid) / "status").read_bytes()
    except OSError:
        return None
    return int(status.partition(b"\nUid:\t")[2].split(maxsplit=1)[0])


def children() -> list[ProcessStat]:
    """Return this process's children, including zombies."""
    own = os.getpid()
    return [stat for stat in map(process_stat, _pids()) if stat and stat.parent == own]


def signal_process(stat: ProcessStat, number: int) -> None:
    """Send a signal to the process that `stat` describes, and never to a later process with the same PID.

    Does nothing if the process is gone or permission is denied. Without a pidfd, the PID could be reused only in the
    microseconds between the check and the signal.
    """
    pidfd = syscalls.try_pidfd_open(stat.pid)
    try:
        now = process_stat(stat.pid)
        if now and now.start == stat.start:
            try:
                syscalls.pidfd_send_signal(pidfd, number)
            except ProcessLookupError:
                return
            except OSError:  # there is no pidfd, or the call is refused
                with suppress(ProcessLookupError, PermissionError):
                    os.kill(stat.pid, number)
    finally:
        if pidfd >= 0:
            os.close(pidfd)


def has_exited(pid: int, start: int) -> bool:
    """Whether the process with this PID and start time has certainly exited. False if /proc cannot be read now."""
    try:
        stat = parse_stat((PROC / str(pid) / "stat").read_bytes())
    except OSError as error:
        return isinstance(error, FileNotFoundError | ProcessLookupError)
    return stat.start != start or stat.state == "Z"


def has_reaped_all(pid: int, start: int) -> bool:
    """Whether a single-threaded process has waited for a child, and has no other. False if /proc does not show that.

    The kernel adds a child's page faults to the parent's `cminflt` at the wait, and every program causes some.
    """
    try:
        data = (PROC / str(pid) / "stat").read_bytes()
        remaining = (PROC / str(pid) / "task" / str(pid) / "children").read_bytes()
    except OSError:
        return False
    faults_of_children = int(data.rpartition(b")")[2].split()[8])
    return parse_stat(data).start == start and faults_of_children > 0 and not remaining


def is_trampoline(pid: int, directory: str) -> bool:
    """Whether process `pid` is the wrapper shell (trampoline) of the execution that uses `directory`.

    The process's arguments must name the directory. Any user could fake that, so its standard error must also be the
    directory's status file, if the kernel lets us check.

    A process shows no arguments during its exec, and then the status file alone decides. On a busy machine this lasts
    for milliseconds after the spawn returns (fs/exec.c releases the parent together with the old memory).
    """
    arguments = arguments_of(pid)
    if any(arguments) and os.fsencode(directory) not in arguments:
        return False
    try:
        return (PROC / str(pid) / "fd" / "2").samefile(Path(directory, "status"))
    except PermissionError:
        return any(arguments)
    except OSError:
        return False


def has_default_action(pid: int, number: int) -> bool:
    """Whether a process neither catches, ignores nor blocks a signal. False if the process is gone."""
    try:
        lines = (PROC / str(pid) / "status").read_bytes().split(b"\n")  # a process name may have other line breaks
    except OSError:
        return False
    masks = [int(line.split()[1], 16) for line in lines if line.startswith((b"SigBlk:", b"SigIgn:", b"SigCgt:"))]
    return bool(masks) and not any(mask >> (number - 1) & 1 for mask in masks)


class ProcessCriteria(Struct, frozen=True):
    """The criteria for finding the processes of an execution."""

    session: int
    """The session ID, which is the trampoline's PID. 0 once the trampoline is reaped, because the number may then be
    reused."""
    start: int
    """The trampoline's start time. No older process belongs to the execution."""
    output: tuple[int, int]
    """The st_dev and st_ino of the trampoline's standard output."""
    mark: bytes
    """The environment entry that identifies the execution, or empty if unknown."""


class Table:
    """A snapshot of the machine's live processes. Reading it costs about 10 us per process; queries are cheap."""

    def __init__(self, stats: Iterable[ProcessStat]) -> None:
        self._by_pid: dict[int, ProcessStat] = {}
        self._by_parent: defaultdict[int, list[ProcessStat]] = defaultdict(list)
        self._by_session: defaultdict[int, list[ProcessStat]] = defaultdict(list)
        self._traces: dict[int, _Trace] = {}
        for stat in stats:
            if stat.state != "Z":
                self._by_pid[stat.pid] = stat
                self._by_parent[stat.parent].append(stat)
                self._by_session[stat.session].append(stat)

    @staticmethod
    def taken() -> Table:
        """Read the current process table."""
        return Table(stat for stat in map(process_stat, _pids()) if stat)

    def __contains__(self, pid: int) -> bool:
        return pid in self._by_pid

    def get(self, pid: int) -> ProcessStat | None:
        return self._by_pid.get(pid)

    def since(self, start: int) -> list[ProcessStat]:
        """Return the processes that started at `start` or later."""
        return [stat for stat in self._by_pid.values() if stat.start >= start]

    def in_session(self, session: int) -> frozenset[ProcessStat]:
        """Return the processes of a Unix session. Session 0 belongs to the kernel and is ignored."""
        return frozenset(self._by_session[session] if session else ())

    def has_mark(self, pid: int, mark: bytes) -> bool:
        """Whether a process was started with the environment entry `mark`."""
        return mark in self._trace(pid).environment

    def with_descendants(self, stats: Iterable[ProcessStat]) -> frozenset[ProcessStat]:
        """Return those of `stats` that still run, and their descendants."""
        fresh = found = {now for stat in stats if (now := self.get(stat.pid)) and now.start == stat.start}
        while fresh:
            fresh = {child for stat in fresh for child in self._by_parent[stat.pid]} - found
            found |= fresh
        return frozenset(found)

    def trampolines(self, prefix: str) -> dict[str, int]:
        """Find the running wrapper shells of jobs, and return a map from execution directory to PID.

        Only directories that begin with `prefix` count. A shell's child has the same arguments between fork and exec,
        so only processes that started their own Unix session are considered. Any user can fake the arguments, so
        another user's process counts only if its descriptors can be checked. Root in a container may lack that right.
        """
        start = os.fsencode(prefix)
        leaders = (stat.pid for stat in self._by_pid.values() if stat.session == stat.pid)
        named = (
            (os.fsdecode(argument), pid)
            for pid in leaders
            for argument in _directory_candidates(pid)
            if argument.startswith(start)
        )
        return {
            directory: pid
            for directory, pid in named
            if (user_of(pid) == os.geteuid() or file_of(pid, 2)) and is_trampoline(pid, directory)
        }

    def job(self, pid: int) -> int:
        """Return the PID of the job's command, given the PID of its wrapper shell. Returns 0 if the command is not
        running."""
        for child in self._by_parent[pid]:
            if arguments_of(child.pid) != arguments_of(pid):  # between fork and exec they are the same
                return child.pid
        return 0

    def family(self, criteria: ProcessCriteria, known: Iterable[ProcessStat] = ()) -> frozenset[ProcessStat]:
        """Find all running processes of an execution. `known` are those found earlier.

        The result includes the processes in the job's Unix session, their descendants, and orphans that still write to
        the job's output or have its MESHCRON_EXECUTION value. It never includes process 1 or a process in the agent's
        session. An orphan that left the session, closed the output and cleared its environment cannot be found.
        """
        found = {*known, *self.in_session(criteria.session)}
        found.update(orphan for orphan in self._orphans(criteria) if self._trace(orphan.pid).leads_to(criteria))
        own_session = os.getsid(0)
        return frozenset(
            stat
            for stat in self.with_descendants(found)
            if stat.pid != 1 and stat.session != own_session and stat.start >= criteria.start
        )

    def left_behind(self, session: int, start: int) -> frozenset[ProcessStat]:
        """Return the processes that remain in a job's Unix session after its wrapper shell has exited.

        `session` is the shell's PID, which is also the session ID, and `start` is the shell's start time. The kernel
        reuses that PID only when the whole session is gone. So if a process has the PID, nothing of the job remains.
        Session 0 belongs to the kernel and is ignored.
        """
        if session == 0 or session in self._by_pid:
            return frozenset()
        return frozenset(stat for stat in self._by_session[session] if stat.start >= start)

    def _orphans(self, criteria: ProcessCriteria) -> list[ProcessStat]:
        """Return the processes that may be orphans of an execution.

        These are the children of the agent, of process 1 and of the wrapper shell's parent, unless they are older than
        the execution.
        """
        heirs = {os.getpid(), 1}
        if trampoline := self._by_pid.get(criteria.session):
            heirs.add(trampoline.parent)
        return [stat for heir in heirs for stat in self._by_parent[heir] if stat.start >= criteria.start]

    def _trace(self, pid: int) -> _Trace:
        if pid not in self._traces:
            self._traces[pid] = _Trace.of(pid)
        return self._traces[pid]


class _Trace(Struct, frozen=True):
    """The attributes that link an orphan to an execution: its standard output and error files, and its environment."""

    files: tuple[tuple[int, int], ...]
    environment: frozenset[bytes]

    @staticmethod
    def of(pid: int) -> _Trace:
        files = tuple(file for fd in (1, 2) if (file := file_of(pid, fd)))
        try:
            environment = (PROC / str(pid) / "environ").read_bytes()
        except OSError:
            environment = b""
        return _Trace(files, frozenset(environment.split(b"\0")))

    def leads_to(self, criteria: ProcessCriteria) -> bool:
        return criteria.output in self.files or (bool(criteria.mark) and criteria.mark in self.environment)


def _pids() -> list[int]:
    return [int(name) for name in os.listdir(PROC) if name.isdigit()]  # noqa: PTH208 - names only, no paths


def arguments_of(pid: int) -> list[bytes]:
    """Return the command line of a process, or [] if the process is gone."""
    try:
        return (PROC / str(pid) / "cmdline").read_bytes().split(b"\0")
    except OSError:
        return []


def _directory_candidates(pid: int) -> list[bytes]:
    """Return the strings among which a wrapper shell's execution directory can be found.

    These are the process's arguments. During its exec it shows none, so the directory of its standard error is used.
    """
    arguments = arguments_of(pid)
    if any(arguments):
        return arguments
    try:
        return [os.fsencode((PROC / str(pid) / "fd" / "2").readlink().parent)]
    except OSError:
        return []


def file_of(pid: int, fd: int) -> tuple[int, int] | None:
    """Return the st_dev and st_ino of a process's descriptor, or None if they cannot be read.

    A file on a network file system is not accessed, because any user's process could block the agent with one.
    """
    link = PROC / str(pid) / "fd" / str(fd)
    try:
        if _NETWORK.hold(link.readlink()):
            return None
        found = link.stat()
    except OSError:
        return None
    return found.st_dev, found.st_ino
