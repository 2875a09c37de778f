"""An agent that times the steps of its event loop: `python call_agent.py FILE up ...`.

FILE holds two 64-bit integers, which the benchmark reads and resets: the CPU time of the longest step in nanoseconds,
and that of the longest release of free memory.
"""

from __future__ import annotations

import asyncio
import mmap
import sys
import time
from pathlib import Path

from meshcron import cli
from meshcron.runtime.processes.host import syscalls


def shared_integers(path: Path) -> memoryview:
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


def time_steps(longest_ns: memoryview) -> None:
    """A step runs all callbacks that are ready. No socket or timer is served meanwhile."""
    step = asyncio.BaseEventLoop._run_once

    def timed_step(loop: asyncio.BaseEventLoop) -> None:
        began_ns = time.thread_time_ns()
        step(loop)
        longest_ns[0] = max(time.thread_time_ns() - began_ns, longest_ns[0])

    asyncio.BaseEventLoop._run_once = timed_step


def time_releases(longest_ns: memoryview) -> None:
    release = syscalls.release_free_memory

    def timed_release() -> None:
        began_ns = time.thread_time_ns()
        release()
        longest_ns[0] = max(time.thread_time_ns() - began_ns, longest_ns[0])

    syscalls.release_free_memory = timed_release


if __name__ == "__main__":
    longest = shared_integers(Path(sys.argv.pop(1)))
    time_steps(longest[:1])
    time_releases(longest[1:])
    cli.main()
