"""Helpers for tests with real job processes: their pids, and their start barriers."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshcron.domain.model import Barrier
from meshcron.runtime.processes.barrier import boot_us
from meshcron.runtime.processes.host.table import children, process_stat

Stage = Any


async def written(stage: Stage, path: Path, count: int = 1) -> list[int]:
    """Wait until a job has written `count` pids to a file, and return them."""

    def lines() -> list[str]:
        return path.read_text().split("\n")[:-1] if path.exists() else []

    await stage.until(lambda: len(lines()) >= count)
    return [int(line) for line in lines()]


def alive(pid: int) -> bool:
    stat = process_stat(pid)
    return stat is not None and stat.state != "Z"


def barrier(seconds: float, deadline: float = 60) -> Barrier:
    return Barrier(boot_us() + int(seconds * 1e6), boot_us() + int(deadline * 1e6))


def timers() -> list[int]:
    found = []
    for child in children():
        with suppress(OSError):
            if "timerfd" in str(Path(f"/proc/{child.pid}/fd/0").readlink()):
                found.append(child.pid)
    return found


def open_the_barrier() -> None:
    """Store a measurement in place of the barrier's timer process, and end that process."""
    [timer] = timers()
    Path(f"/proc/{timer}/fd/1").write_bytes(bytes(8))
    os.kill(timer, signal.SIGKILL)
