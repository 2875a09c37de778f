"""An agent that times the steps of its event loop: `python call_agent.py FILE up ...`.

FILE holds the CPU time of the longest step in nanoseconds, as a 64-bit integer. The benchmark reads and resets it.
"""

from __future__ import annotations

import asyncio
import mmap
import sys
import time
from pathlib import Path

from meshcron import cli


def shared_integer(path: Path) -> memoryview:
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("q")


def time_steps(longest_ns: memoryview) -> None:
    """A step runs all callbacks that are ready. No socket or timer is served meanwhile."""
    step = asyncio.BaseEventLoop._run_once

    def timed_step(loop: asyncio.BaseEventLoop) -> None:
        began_ns = time.thread_time_ns()
        step(loop)
        longest_ns[0] = max(time.thread_time_ns() - began_ns, longest_ns[0])

    asyncio.BaseEventLoop._run_once = timed_step


if __name__ == "__main__":
    time_steps(shared_integer(Path(sys.argv.pop(1))))
    cli.main()
