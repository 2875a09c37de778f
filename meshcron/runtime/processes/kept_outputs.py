"""Manages the output of an execution from the end of its process until its record is pruned."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import Struct

from meshcron.runtime.processes.folder import ExecutionDirectories, Remains
from meshcron.runtime.processes.output import read_output
from meshcron.runtime.processes.record import Process

DROPS_PER_TURN = 50
"""The most outputs removed in one turn of the loop. Each takes about 50 us."""


class _Left(Struct, frozen=True):
    """An execution that ended since the agent started and is not forgotten yet."""

    empty: bool
    owner: int | None
    """The uid that may reuse the empty output; None if a process may still write to it."""
    bytes: int
    """The approximate disk space of its output."""


class KeptOutputs:
    """The outputs of finished executions. The cap also holds if a background process still writes (`sleep 9 &`)."""

    def __init__(self, folders: ExecutionDirectories, bytes_max: int) -> None:
        self._folders = folders
        self._bytes_max = bytes_max
        self._left: dict[str, _Left] = {}
        self._written: dict[str, Process] = {}
        self._drops: list[str] = []
        self.kept_bytes = 0
        """About how many bytes of output `forget` has kept since the start; it only grows."""

    def close(self) -> None:
        """Close the descriptors."""
        for process in self._written.values():
            process.output.close()
        self._written.clear()

    def written(self, execution_id: str) -> Process | None:
        """The finished execution with this id, if one of its processes still writes."""
        return self._written.get(execution_id)

    def settle(self, process: Process) -> None:
        """Take over the output after the trampoline has ended. Watch it if a process still writes, else close it."""
        process.over = True
        writers = process.still_written()
        size = min(process.output.total_bytes, self._bytes_max)
        if writers:
            self._left[process.execution_id] = _Left(empty=False, owner=None, bytes=size)
            self._written[process.execution_id] = process
            return
        self._left[process.execution_id] = _Left(size == 0, process.uid if writers is False else None, size)
        process.output.close()

    def look(self) -> tuple[bool, bool]:
        """Enforce the cap on outputs that are still written.

        Returns whether any is left, and whether any grows fast.
        """
        fast = [process for process in self._written.values() if process.keep_bounded()]
        for process in [process for process in self._written.values() if not process.still_written()]:
            self._let_go(process)
        return bool(self._written), bool(fast)

    def _let_go(self, process: Process) -> None:
        execution_id = process.execution_id
        del self._written[execution_id]
        size = min(process.output.total_bytes, self._bytes_max)
        process.output.close()
        if execution_id in self._left:
            self._left[execution_id] = _Left(size == 0, owner=None, bytes=size)
        elif not size:
            self._folders.drop(execution_id)

    def path(self, execution_id: str) -> Path | None:
        """The file with an execution's output, also of one that runs; None when there is none (any more)."""
        return self._folders.output(execution_id)

    def read(self, execution_id: str, offset: int, most: int) -> tuple[bytes, int, bool]:
        """As `output.read_output`; an unknown execution reads as empty."""
        path = self.path(execution_id)
        return read_output(path, offset, most, self._bytes_max) if path else (b"", offset, True)

    def forget(self, execution_id: str) -> None:
        """Keep the output if there is any, and release the folder."""
        left = self._left.pop(execution_id, None)
        if left is None:  # it ended before the agent's restart
            path = self.path(execution_id)
            size = path.stat().st_size if path else 0
            left = _Left(size == 0, owner=None, bytes=min(size, self._bytes_max))
        self.kept_bytes += left.bytes
        self._folders.retire(execution_id, empty=left.empty, owner=left.owner)

    def remains(self) -> Iterator[Remains]:
        """As `ExecutionDirectories.remains`."""
        return self._folders.remains()

    def is_left(self, execution_id: str) -> bool:
        """Whether an execution ended since the agent started and is not forgotten yet, or still has a writer."""
        return execution_id in self._left or execution_id in self._written

    def drop(self, execution_ids: Iterable[str], loop: AbstractEventLoop) -> None:
        """Remove the files of these executions, in slices during the next turns of the loop."""
        self._drops.extend(execution_ids)
        loop.call_soon(self._drop_some, loop)

    def _drop_some(self, loop: AbstractEventLoop) -> None:
        slice_, self._drops = self._drops[:DROPS_PER_TURN], self._drops[DROPS_PER_TURN:]
        for execution_id in slice_:
            self._left.pop(execution_id, None)
            self._folders.drop(execution_id)
        if self._drops:
            loop.call_soon(self._drop_some, loop)
