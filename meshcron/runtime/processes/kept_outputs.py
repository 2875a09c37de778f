"""Manages the output file of an execution from the exit of its process until the execution's record is deleted."""

from __future__ import annotations

import os
import signal
from asyncio import AbstractEventLoop
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from meshcron.runtime.processes.directories import ExecutionDirectories, ExecutionFiles
from meshcron.runtime.processes.output import OutputFile, read_output
from meshcron.runtime.processes.record import Process

DROPS_PER_ITERATION = 50
"""Maximum number of outputs deleted in one event loop iteration. Each takes about 50 us."""

WRITTEN_PER_USER_MAX = 100
"""How many finished executions of another user may keep their output open. Each costs a copier and a descriptor."""


class _Left(Struct, frozen=True):
    """The state of a finished execution's output file, remembered until its result is committed."""

    empty: bool
    reusable: bool
    """Whether another execution may get the file, if it is empty."""
    bytes: int
    """The approximate disk space used by the output."""


class KeptOutputs:
    """Manages the output of finished executions.

    The size limit still applies if a background process keeps writing (`sleep 9 &`), also after a restart.
    """

    def __init__(self, directories: ExecutionDirectories, bytes_max: int) -> None:
        self._directories = directories
        self._bytes_max = bytes_max
        self._left: dict[str, _Left] = {}
        self._written: dict[str, Process] = {}
        self._inherited: dict[str, Process] = {}
        """Like `_written`, but from before the agent's restart, so their processes are unknown."""
        self._drops: list[str] = []
        self.kept_bytes = 0
        """The approximate total of output bytes that `forget` has kept since the agent started. It never decreases."""

    def start(self) -> None:
        """Continue to watch the outputs that were still being written when the agent stopped. Raises OSError."""
        for link in self._directories.written.iterdir():
            with suppress(OSError):  # an unreadable file must not prevent the start
                output = OutputFile.open(str(link), self._bytes_max, create=False)
                self._inherited[link.name] = Process(link.name, 0, 0, -1, output, over=True)

    def close(self) -> None:
        """Close the output files that are still being watched."""
        for watched in (self._written, self._inherited):
            while watched:
                watched.popitem()[1].output.close()

    def written(self, execution_id: str) -> Process | None:
        """Return the finished execution with this ID if one of its processes is still writing output, otherwise
        None."""
        return self._written.get(execution_id)

    def settle(self, process: Process) -> None:
        """Take over the output file of an execution whose wrapper shell has exited.

        Watch the file if a process still writes to it, otherwise close it.
        """
        process.over = True
        writers = process.still_written()
        size = min(process.output.total_bytes, self._bytes_max)
        if writers:
            if process.copier and self._has_too_many_written(process.uid):
                with suppress(ProcessLookupError):
                    os.kill(process.copier.pid, signal.SIGKILL)
            self._left[process.execution_id] = _Left(empty=False, reusable=False, bytes=size)
            self._written[process.execution_id] = process
            if inherited := self._inherited.pop(process.execution_id, None):
                inherited.output.close()
            elif path := self.path(process.execution_id):
                with suppress(OSError):  # the disk is full, or has no hard links
                    (self._directories.written / process.execution_id).hardlink_to(path)
            return
        self._left[process.execution_id] = _Left(size == 0, size == 0 and process.output.is_reusable(), size)
        process.output.close()

    def _has_too_many_written(self, uid: int) -> bool:
        count = sum(process.uid == uid for process in self._written.values())
        return uid != os.geteuid() and count >= WRITTEN_PER_USER_MAX

    def look(self) -> tuple[bool, bool]:
        """Enforce the size limit on outputs that are still being written.

        Returns whether any such output remains, and whether any is growing fast.
        """
        fast = [process for process in (self._written | self._inherited).values() if process.keep_bounded()]
        for process in [process for process in self._written.values() if not process.still_written()]:
            self._let_go(process)
        for process in [process for process in self._inherited.values() if not process.still_written()]:
            self._stop_watching(self._inherited.pop(process.execution_id))
        return bool(self._written or self._inherited), bool(fast)

    def _stop_watching(self, process: Process) -> None:
        process.output.close()
        with suppress(OSError):
            (self._directories.written / process.execution_id).unlink()

    def _let_go(self, process: Process) -> None:
        execution_id = process.execution_id
        del self._written[execution_id]
        size = min(process.output.total_bytes, self._bytes_max)
        self._stop_watching(process)
        if execution_id in self._left:
            self._left[execution_id] = _Left(size == 0, reusable=False, bytes=size)
        elif not size:
            self._directories.drop(execution_id)

    def path(self, execution_id: str) -> Path | None:
        """Return the output file of a running or finished execution, or None if there is none."""
        return self._directories.output(execution_id)

    def read(self, execution_id: str, offset: int, most: int) -> tuple[bytes, int, bool]:
        """Read a chunk of an execution's output; see `output.read_output`. An unknown execution reads as empty."""
        path = self.path(execution_id)
        return read_output(path, offset, most, self._bytes_max) if path else (b"", offset, True)

    def forget(self, execution_id: str) -> None:
        """Release a committed execution's directory, keeping its output if there is any."""
        left = self._left.pop(execution_id, None)
        if left is None:  # it finished before the agent's restart
            path = self.path(execution_id)
            size = path.stat().st_size if path else 0
            left = _Left(size == 0, reusable=False, bytes=min(size, self._bytes_max))
        self.kept_bytes += left.bytes
        self._directories.retire(execution_id, empty=left.empty, reusable=left.reusable)

    def remains(self) -> Iterator[ExecutionFiles]:
        """Yield a summary of each execution's files; see `ExecutionDirectories.remains`."""
        return self._directories.remains()

    def is_left(self, execution_id: str) -> bool:
        """Whether a finished execution is still tracked here: its result is not committed yet, or a process still
        writes its output."""
        return execution_id in self._left or execution_id in self._written

    def drop(self, execution_ids: Iterable[str], loop: AbstractEventLoop) -> None:
        """Delete the files of these executions, in batches over the next event loop iterations."""
        self._drops.extend(execution_ids)
        loop.call_soon(self._drop_some, loop)

    def _drop_some(self, loop: AbstractEventLoop) -> None:
        slice_, self._drops = self._drops[:DROPS_PER_ITERATION], self._drops[DROPS_PER_ITERATION:]
        for execution_id in slice_:
            self._left.pop(execution_id, None)
            self._directories.drop(execution_id)
        if self._drops:
            loop.call_soon(self._drop_some, loop)
