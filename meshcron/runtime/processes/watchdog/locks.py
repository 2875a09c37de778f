"""The locks that show who runs: an agent, the watchdog's program, or the writer of an output.

An agent and the program never act at the same time, because each takes its own lock and then tests the other's. They
lock directories, which needs no space on the disk. `root` is the directory of the executions.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

POLL_SECONDS = 0.01


def agent_lock(root: Path) -> Path:
    """Return the directory that a running agent has locked."""
    return root


def watchdog_lock(root: Path) -> Path:
    """Return the directory that a running watchdog program has locked."""
    return root / "open"


@contextmanager
def holding(path: Path, operation: int = fcntl.LOCK_EX) -> Iterator[None]:
    """Hold a lock on a file or directory. `operation` is that of flock(2). Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, operation)
        yield
    finally:
        os.close(fd)


def is_locked(path: Path, within_seconds: float = 0.0) -> bool:
    """Whether a file or directory is locked, and stays locked for the given time."""
    deadline = time.monotonic() + within_seconds
    while True:
        try:
            with holding(path, fcntl.LOCK_SH | fcntl.LOCK_NB):
                return False
        except BlockingIOError:
            if time.monotonic() >= deadline:
                return True
            time.sleep(POLL_SECONDS)
        except OSError:  # it does not exist
            return False


def live_outputs(root: Path) -> list[Path]:
    """Return the outputs that a process can still write to. Their copier or sender holds a lock on them."""
    return [path for path in (*root.glob("open/*/output"), *root.glob("written/*")) if is_locked(path)]
