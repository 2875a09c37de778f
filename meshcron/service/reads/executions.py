"""Reads the output of an execution, and finds out whether a run is complete."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from meshcron.domain.model import Execution
from meshcron.service.forwarder import Forwarder
from meshcron.service.service import Service
from meshcron.service.sources import OutputChunk

DISK_POLL_SECONDS = 0.02
"""The polling interval while waiting for the disk. A write takes milliseconds."""


async def read_output(
    service: Service, forwarder: Forwarder | None, execution: Execution, offset: int, most: int
) -> OutputChunk:
    """Reads a chunk of output from the machine that has it. Raises NoLeader if that machine is unreachable."""
    if forwarder is None or forwarder.ran_here(execution):
        return service.output(execution, offset, most)
    return await forwarder.output(execution, offset, most)


async def is_over(
    service: Service,
    run_id: str,
    seconds: float,
    monotonic: Callable[[], float],
    pause: Callable[[float], Awaitable[bool]],
) -> bool:
    """Whether a run has ended and all its executions are on disk. Waits up to `seconds` for the disk.

    Memory may be one write ahead of the disk. Without the wait, the caller could miss an attempt. `pause` sleeps, and
    returns True if the caller has disconnected.
    """
    if service.run_goes_on(run_id):
        return False
    index, deadline = service.index(), monotonic() + seconds
    while service.index_on_disk() < index:
        if monotonic() >= deadline or await pause(DISK_POLL_SECONDS):
            return False
    return True
