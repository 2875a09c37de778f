"""Makes the kernel kill a job, and not the agent, when memory runs out.

The kernel kills the largest process, which is the agent if a job consists of many small ones. Each point of a process's
*score* (`oom_score_adj`, proc(5)) adds a thousandth of all memory to its size. Children inherit the score.

The agent lowers its own score, and gives jobs the one that it was started with. If it may not, it raises the score of
jobs by its own size. A large fixed step would make the kernel prefer a small job to another service that leaks.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from meshcron.runtime.processes.trampoline import SHELL

OWN_PROCESS = Path("/proc/self")
CGROUPS = Path("/sys/fs/cgroup")

SCORE_MAX = 1000
"""The score that stands for all memory."""

SCORE_MIN = -999
"""The lowest score of a process that the kernel can still kill."""

AGENT_POINTS = 500
"""How far the agent lowers its score. An agent that takes most of the memory is still killed."""

MEASURE_SECONDS = 10.0
"""How long a measurement of the agent's share of the memory is used, because it reads several files."""

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class OomScores:
    """The scores of the agent and its jobs. Until `protect_agent` is called, jobs inherit the score of this process."""

    def __init__(self) -> None:
        self._original: int | None = None
        self._is_lowered = False
        self._added_points = 0
        self._measured_at = -math.inf

    def protect_agent(self) -> None:
        """Lower this process's score, if that is permitted. It needs CAP_SYS_RESOURCE. Call this once."""
        file = OWN_PROCESS / "oom_score_adj"
        with suppress(OSError):
            self._original = int(file.read_text())
            if self._original > SCORE_MIN:
                file.write_text(str(max(SCORE_MIN, self._original - AGENT_POINTS)))
            self._is_lowered = True

    def job_statement(self) -> str:
        """Return the statement with which a shell gives itself the score of jobs. It starts no process."""
        if self._original is None:
            return ""
        if not self._is_lowered and (now := time.monotonic()) - self._measured_at >= MEASURE_SECONDS:
            with suppress(OSError):  # out of descriptors: keep the last measurement
                self._added_points = _own_size_in_points()
                self._measured_at = now
        score = min(SCORE_MAX, self._original + self._added_points)
        return f"echo {score} 2>/dev/null >/proc/self/oom_score_adj; "

    def as_job(self, argv: list[str]) -> list[str]:
        """Return a command line that sets the score of jobs, and then replaces itself with `argv`."""
        statement = self.job_statement()
        return [SHELL, "-c", statement + 'unset PWD; exec "$@"', SHELL, *argv] if statement else argv


OOM_SCORES = OomScores()
"""The only instance, because a score belongs to the whole process."""


def _own_size_in_points() -> int:
    """Return this process's share of the memory that it and its jobs may use. Raises OSError."""
    resident_bytes = int((OWN_PROCESS / "statm").read_text().split()[1]) * _PAGE_BYTES
    total_bytes = os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES
    for file in _limit_files():
        with suppress(OSError, ValueError):  # the file is missing, or says "max"
            total_bytes = min(total_bytes, int(file.read_text()))
    return math.ceil(SCORE_MAX * resident_bytes / max(total_bytes, 1))


def _limit_files() -> Iterator[Path]:
    """Yield the files that may hold a memory limit of this process's cgroup or of its ancestors. Raises OSError."""
    try:
        lines = (OWN_PROCESS / "cgroup").read_bytes().splitlines()
    except FileNotFoundError:  # the kernel has no cgroups
        return
    for line in lines:
        _, controller, path = os.fsdecode(line).split(":", 2)
        group = Path(path.lstrip("/"))
        for directory in (group, *group.parents):
            if controller == "":  # cgroup v2
                yield CGROUPS / directory / "memory.max"
            elif controller == "memory":
                yield CGROUPS / "memory" / directory / "memory.limit_in_bytes"
