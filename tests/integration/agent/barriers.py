"""Finds the processes of a real agent that wait at a start barrier, and makes them wait longer."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil

from tests.integration.agent.real_agent import RealAgent, wait_for


def waiting(root: Path) -> dict[str, float]:
    """The executions whose process or request exists and has not claimed its start, with their due times."""
    found, spawned = {}, set()
    for status in (path / "status" for path in list((root / "executions/open").iterdir())):
        with suppress(OSError):
            if line := re.search(rf"waiting {status.parent.name} \d+ (\d+)\n(sender .*\n)?\Z", status.read_text()):
                found[status.parent.name] = int(line[1]) / 1e6
                if line[2]:
                    spawned.add(status.parent.name)
    for arguments in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            spawned.update(re.findall(r"/open/([\w-]+)\0", arguments.read_text(errors="replace")))
    return {execution_id: due for execution_id, due in found.items() if execution_id in spawned}


@contextmanager
def closed_barrier(agent: RealAgent) -> Iterator[set[str]]:
    """Keep one of the agent's next barriers closed, and yield the executions that wait at it.

    This suspends the barrier's `dd`, and also the agent, which would cancel a process that waits too long.
    """
    assert agent.process is not None
    parent = psutil.Process(agent.process.pid)

    def resume(process: psutil.Process) -> None:
        with suppress(psutil.NoSuchProcess):
            process.resume()

    def suspend(process: psutil.Process) -> bool:
        suspended.callback(resume, process)
        process.suspend()
        wait_for(lambda: process.status() in {psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE}, "a suspension")
        return process.status() == psutil.STATUS_STOPPED

    def close() -> set[str]:
        with suppress(psutil.NoSuchProcess):
            if any(suspend(one) for one in parent.children() if one.name() == "dd"):
                time.sleep(0.5)  # until after the due time
                suspend(parent)
                if overdue := {one for one, due in waiting(agent.directory).items() if due < time.time()}:
                    return overdue
        suspended.close()
        return set()

    with ExitStack() as suspended:
        yield wait_for(close, "a waiting process", 60)
