"""What this session knows of one execution's processes, and what can be done to them."""

from __future__ import annotations

import os
import signal
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import structlog

from meshcron.model import Ending
from meshcron.runtime.processes.output import OutputFile
from meshcron.runtime.processes.table import ProcessStat, Quarry, Table, hears_by_default, signal_process
from meshcron.runtime.processes.trampoline import Exit, StatusFile, exit_of, read_status

HUNT_SECONDS = 0.05
HUNTS_MAX = 20
"""After a KILL, what left the group is looked for again every HUNT_SECONDS until nothing is found, this often at most:
who forks faster than that needs a limit on its processes."""

INSIST_SECONDS = 0.02
INSISTS_MAX = 100
"""How long, and how often, a TERM waits for a command that its trampoline has not executed yet: 2 s, when usually it
takes a millisecond."""

_log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Process:
    """One trampoline, the job under it and what they write."""

    execution_id: str
    pid: int
    """The process id of the trampoline, which is that of its session and its group, too."""
    start: int
    """In clock ticks since boot."""
    pidfd: int
    """-1: none could be had, or it is closed."""
    output: OutputFile
    child: bool = False
    """False: adopted. Another reaper is its parent, and how it ended is only in its status file."""
    uid: int = 0
    """The id of the job's user, who owns the output."""
    mark: bytes = b""
    """The entry of its environment that names it; of an adopted one it is looked up when it is signalled."""
    memory_bytes: int = 0
    """The limit on what its processes have in memory together; 0 = none."""
    known: frozenset[ProcessStat] = frozenset()
    """Its processes as of the last signal: some lose their parent by it, and with it their trace."""
    fatal: int = 0
    """The signal of ours that ends the trampoline as well: KILL, or a TERM before it ran anything."""
    waited: int | None = None
    """The wait status of a child that was reaped."""
    stopped: bool = False
    """It was told to end, by TERM or KILL: then it is over once nothing of its session is left."""
    over: bool = False
    """The trampoline is gone: its number may be another's by now, and nothing may be signalled by it."""
    why: str = ""
    """Why the agent itself ended it; for the record."""
    masked_by: float = 0.0
    """Until when its end waits for the program that masks its output, by the loop's clock; 0 = it has not ended."""
    unbounded: bool = False
    """Its output could not be kept below the cap; that is said once."""

    def signal(self, number: int, table: Table | None) -> None:
        """Signal its group; TERM is followed by CONT, for a stopped process hears nothing else.

        With KILL, or once the trampoline is gone, also what left the group, as far as `table` shows it. Without one the
        trampoline is taken to have no command yet.
        """
        self.stopped = True
        if table:
            self.mark = self.mark or table.mark(self.pid)
            self.known = table.family(self.quarry(), self.known)
        if number == signal.SIGKILL or not table or not table.job(self.pid):
            self.fatal = number
        if not self.over:
            with suppress(ProcessLookupError, PermissionError):  # gone, or a set-user-id program of another's
                os.killpg(self.pid, number)
                if number == signal.SIGTERM:
                    os.killpg(self.pid, signal.SIGCONT)
        if number == signal.SIGKILL or self.over:
            for stat in self.known:
                signal_process(stat, number)

    def has_survivors(self, table: Table) -> bool:
        """Whether anything of its session lives on without the trampoline. What does is remembered for a KILL."""
        survivors = table.left_behind(self.pid, self.start)
        self.known |= survivors
        return bool(survivors)

    def insist(self, loop: AbstractEventLoop, table: Callable[[], Table]) -> None:
        """After a TERM: see that it was not lost on a trampoline that had no command under it yet.

        The trampoline catches TERM to outlive its command, and a child forked in this very moment may have inherited
        that. So once there is a command that would die of TERM and lives, it gets another.
        """

        def again(left: int) -> None:
            if self.over:
                return
            try:
                job = table().job(self.pid)
            except OSError:  # no descriptor left to look with
                loop.call_later(INSIST_SECONDS, again, left)
                return
            if job and hears_by_default(job, signal.SIGTERM):
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(self.pid, signal.SIGTERM)
            elif left:
                loop.call_later(INSIST_SECONDS, again, left - 1)

        if self.fatal == signal.SIGTERM:
            loop.call_later(INSIST_SECONDS, again, INSISTS_MAX)

    def hunt(self, loop: AbstractEventLoop, table: Callable[[], Table]) -> None:
        """After a KILL: do it again to what was forked meanwhile, until nothing is found."""
        quarry, known = self.quarry(), self.known

        def again(left: int) -> None:
            try:
                found = table().family(quarry, known)
            except OSError:  # no descriptor left to look with
                loop.call_later(HUNT_SECONDS, again, left)
                return
            for stat in found:
                signal_process(stat, signal.SIGKILL)
            if found and left:
                loop.call_later(HUNT_SECONDS, again, left - 1)

        loop.call_later(HUNT_SECONDS, again, HUNTS_MAX)

    def quarry(self) -> Quarry:
        """By what its processes are found."""
        return Quarry(0 if self.over else self.pid, self.start, self.output.identity(), self.mark)

    def still_written(self) -> bool | None:
        """Whether anything still writes its output; None where the file system cannot tell and its group is gone."""
        writers = self.output.has_writers()
        if writers is None and self.pid:
            with suppress(ProcessLookupError):
                with suppress(PermissionError):  # what is left runs as somebody else (sudo -b)
                    os.killpg(self.pid, 0)
                return True
        return writers

    def keep_bounded(self) -> bool:
        """Keep its output below the cap; True when that gave something back (it is filling fast)."""
        try:
            return self.output.keep_bounded()
        except OSError as error:
            if not self.unbounded:
                self.unbounded = True
                _log.warning("output cannot be kept below its cap", execution=self.execution_id, why=str(error))
            return False


def ending_of(process: Process, folder: str, now_wall_us: int, shell_reports: bool) -> Ending | None:
    """How `process`, whose trampoline is gone, ended; None when nobody can know.

    `folder` is its folder, `shell_reports` what `trampoline.shell_reports_deaths` found. Raises OSError when
    the files cannot be read just now.
    """
    # The usual case needs no file: it was our child, and all went well.
    status = StatusFile(0, "") if process.waited == 0 else read_status(Path(folder, "status"), process.execution_id)
    how = exit_of(process.waited, status, shell_reports)
    if how is None and process.fatal:
        how = Exit(None, process.fatal)  # an adopted one: our signal took the trampoline with it
    if how is None:
        return None
    if process.waited is None and status.code is not None:
        now_wall_us = Path(folder, "status").stat().st_mtime_ns // 1000  # it may have ended while no agent ran
    process.keep_bounded()
    output = process.output
    return Ending(
        exit_code=how.code,
        signal=how.signal,
        finished_wall_us=now_wall_us,
        # What the trampoline has to say of a command that never came to write anything: a folder it may not enter.
        output_tail=_tail(output) or (status.said if how.signal is None else ""),
        output_bytes=output.total_bytes,
        output_truncated=output.truncated,
    )


def _tail(output: OutputFile) -> str:
    """How it ended is known; a bad sector under its output is no reason to tell nobody."""
    try:
        return output.tail()
    except OSError as error:
        return f"(meshcron cannot read the end of this output: {error.strerror})"
