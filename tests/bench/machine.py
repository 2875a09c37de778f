"""Reads statistics of this machine and of single processes from /proc (proc(5))."""

from __future__ import annotations

import os
import platform
import signal
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from failed import Failed

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
JIFFY_NS = 10**9 // os.sysconf("SC_CLK_TCK")
SAMPLE_SECONDS = 1.0
"""How long the machine's background load is sampled."""
RETRY_SECONDS = 0.1
"""The pause before a process tree that has changed is read again."""


def cpu_ns(pid: int) -> int:
    """User and system time of the current threads of a process, without its children."""
    return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def tree(pid: int) -> dict[int, int]:
    """A process and its descendants, each with the jiffies of the children that it has reaped."""
    stats: dict[int, list[bytes]] = {}
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            stats[int(file.name)] = (file / "stat").read_bytes().rpartition(b")")[2].split()
    found = [pid]
    for parent in found:
        found += [one for one, fields in stats.items() if int(fields[1]) == parent]  # the loop continues with them
        if int(stats[parent][30]) >> (signal.SIGCHLD - 1) & 1:
            raise Failed(f"process {parent} ignores SIGCHLD, so the kernel discards the CPU time of its children")
    return {one: int(stats[one][13]) + int(stats[one][14]) for one in found}


def tree_cpu_ns(pid: int) -> int:
    """User and system time of a process and all its descendants, running or reaped. An agent adopts its orphans."""
    while True:
        before = tree(pid)
        with suppress(OSError):
            # This is the clock of clock_getcpuclockid(3). Unlike `cpu_ns`, it includes the threads that have exited.
            own = sum(time.clock_gettime_ns(~one << 3 | 2) for one in before)
            if tree(pid) == before:  # a process that was reaped meanwhile would count twice, or not at all
                return own + sum(before.values()) * JIFFY_NS
        time.sleep(RETRY_SECONDS)


def rss_bytes(pid: int) -> int:
    """Resident memory, shared libraries included."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE_BYTES


def private_bytes(pid: int) -> int:
    """The resident memory that no other process maps."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Private_"))


def reset_peak_rss(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def peak_rss_bytes(pid: int) -> int:
    """The highest resident memory since the start of a process, or since `reset_peak_rss`."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def tree_pss_bytes(pid: int) -> int:
    """The memory of a process and all its descendants. A shared page is divided among the processes that map it."""
    kib = 0
    for member in tree(pid):
        with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
            lines = Path(f"/proc/{member}/smaps_rollup").read_text().splitlines()
            kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return kib * 1024


@dataclass(frozen=True)
class Stat:
    """The jiffies of all processors since boot."""

    busy: int
    stolen: int
    total: int

    @staticmethod
    def now() -> Stat:
        user, nice, system, idle, iowait, irq, softirq, steal = map(
            int, Path("/proc/stat").read_text().splitlines()[0].split()[1:9]
        )
        busy = user + nice + system + irq + softirq
        return Stat(busy, steal, busy + idle + iowait + steal)


def load_averages() -> str:
    return " ".join(f"{load:.2f}" for load in os.getloadavg())


def background_load() -> str:
    """Describe the machine's load while no benchmark runs. This takes a second."""
    before = Stat.now()
    time.sleep(SAMPLE_SECONDS)
    after = Stat.now()
    total = max(1, after.total - before.total)
    busy, stolen = (after.busy - before.busy) / total, (after.stolen - before.stolen) / total
    return f"{busy:.0%} busy, {stolen:.0%} stolen, load {load_averages()}"


def description() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    models = {line.partition(":")[2].strip() for line in lines if line.startswith("model name")}
    processors = f"{os.cpu_count()} processors ({', '.join(sorted(models)) or platform.machine()})"
    return f"{processors}, Linux {platform.release()}, Python {platform.python_version()}"
