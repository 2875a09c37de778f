"""Finds the machine's `tee`, and checks that it can copy a job's output.

The `tee` of uutils 0.8.0 exits after a read that does not fill its buffer. A job's next write then ends that program
with SIGPIPE, and a script that goes on can succeed with half of its work undone.
"""

from __future__ import annotations

import os
import select
import shutil
import subprocess
from threading import Lock

import structlog

COPY_SECONDS_MAX = 5.0
"""How long `tee` may take to copy a byte in the check, including its start on a busy machine."""

_log = structlog.get_logger(__name__)


class Tee:
    """The usual copier. It starts much faster than Python. Unlike `cat`, it keeps reading if the disk is full."""

    def __init__(self, path: str) -> None:
        self._program = shutil.which("tee", path=path)
        self._lock = Lock()
        self._checked: tuple[int, int] | None = None
        """The inode and the change time of the program that was checked."""
        self._works = False

    def command(self) -> list[str] | None:
        """Return the command that copies standard input to standard output, or None if `tee` is missing or faulty.

        The check takes 2 ms. It is repeated if an upgrade of the system has replaced the program. Any thread may call
        this.
        """
        if self._program is None:
            return None
        command = [self._program, os.devnull]
        try:
            found = os.stat(self._program)  # noqa: PTH116 - a hot path, like all of a launch
            with self._lock:
                if self._checked != (identity := (found.st_ino, found.st_ctime_ns)):
                    self._works, self._checked = _copies_in_parts(command), identity
                    if not self._works:
                        _log.info("tee failed its check, so a slower program copies output", path=self._program)
        except OSError:  # it was removed, or the agent is out of descriptors or processes
            return None
        return command if self._works else None


def _copies_in_parts(command: list[str]) -> bool:
    """Whether the command copies each of several short inputs when it arrives. Raises OSError."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, env={}, bufsize=0) as tee:
        try:
            return all(_copies(tee, byte) for byte in (b"a", b"\n", b"b"))
        finally:
            tee.kill()


def _copies(tee: subprocess.Popen[bytes], byte: bytes) -> bool:
    assert tee.stdin is not None
    assert tee.stdout is not None
    try:
        tee.stdin.write(byte)
    except BrokenPipeError:
        return False
    output = select.poll()  # select() fails for a descriptor above 1,023
    output.register(tee.stdout, select.POLLIN)
    return bool(output.poll(COPY_SECONDS_MAX * 1000)) and tee.stdout.read(1) == byte
