"""The record of a job's processes inside a container. They are not descendants of the engine's client.

program.py writes the file `container` in the execution's directory. The agent reads it, also after a restart.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec
from msgspec import field

from meshcron.runtime.processes.host.table import ENV_MARK, ProcessStat, Table


class Inside(msgspec.Struct, frozen=True):
    execution_id: str
    """A reused directory may hold the file of an earlier execution."""
    why: str = field(default="", name="not_started")
    """Why the command was not started, or has failed, if the exit code does not say that."""
    is_unknown: bool = False
    """True if the client has exited before the command, so that its exit code means nothing."""
    unstoppable: str = ""
    """What to report if the execution is stopped, as long as the command may run and cannot be signalled."""
    command: ProcessStat | None = None
    """The process that the engine has started, with its PID and session on the host."""
    namespace: str = ""
    """The mount namespace of the container."""
    known: frozenset[ProcessStat] = frozenset()
    """The processes that got TERM, which may have orphaned some of them."""

    @property
    def may_run_unseen(self) -> bool:
        """Whether the command may still run, although its client has exited and no process of it is found."""
        return bool(self.unstoppable) or (self.is_unknown and self.command is None)

    def processes(self, table: Table) -> frozenset[ProcessStat]:
        """The running processes of the job: those with its session or its mark, and their descendants.

        The engine gives each command a session of its own. No process that is older than the command counts.
        """
        if self.command is None:
            return frozenset()
        command, mark = self.command, f"{ENV_MARK}={self.execution_id}".encode()
        leader = table.get(command.session)
        session = command.session if leader is None or leader.start <= command.start else -1  # or its ID was reused
        found = {
            stat
            for stat in table.since(command.start)
            if namespace_of(stat.pid) == self.namespace and (stat.session == session or table.has_mark(stat.pid, mark))
        }
        return table.with_descendants({command, *self.known, *found})

    def write(self, directory: str) -> None:
        """Replace the file atomically. Raises OSError."""
        new = Path(directory, "container.new")
        new.write_bytes(msgspec.json.encode(self))
        new.rename(Path(directory, "container"))


def read(directory: str) -> Inside:
    """The record of the execution in `directory`. It is empty if there is none. Raises OSError."""
    empty = Inside(Path(directory).name)
    try:
        found = msgspec.json.decode(Path(directory, "container").read_bytes(), type=Inside)
    except FileNotFoundError, msgspec.DecodeError:  # the file is not synced, so a power loss can empty it
        return empty
    return found if found.execution_id == empty.execution_id else empty


def namespace_of(pid: int) -> str:
    """The mount namespace of a process, or "" if the process is gone or cannot be inspected."""
    try:
        return os.readlink(f"/proc/{pid}/ns/mnt")  # noqa: PTH115 - the target is not a path
    except OSError:
        return ""
