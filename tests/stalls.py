"""Records stalls of the test machine. A timed test excuses lateness for the length of a recorded stall, and no more.

One thread on each processor sleeps briefly and notes when it wakes late. Another one notes a slow fsync.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from meshcron.core.timing import LAN
from tests.checker import SECOND_US, now_us

PROBE_SECONDS = 0.02
DISK_PROBE_SECONDS = 0.1

STALL_MIN_US = 50_000
"""A shorter delay is normal scheduling, and excuses nothing."""

LEASE_STALL_US = LAN.lease_us - 2 * LAN.append_us
"""The shortest stall that can cost a leader its lease, allowing for the intervals between appends and probes."""


class Stalls:
    """The stalls of one test, as intervals of wall time in microseconds."""

    def __init__(self) -> None:
        self._recorded: list[tuple[int, int]] = []
        self._stopped = threading.Event()

    def record(self, from_us: int, to_us: int) -> None:
        if to_us - from_us >= STALL_MIN_US:
            self._recorded.append((from_us, to_us))

    @property
    def intervals(self) -> list[tuple[int, int]]:
        """The stalls in order. A stall that several threads recorded counts once."""
        merged: list[tuple[int, int]] = []
        for from_us, to_us in sorted(self._recorded):
            if merged and from_us <= merged[-1][1]:
                merged[-1] = merged[-1][0], max(merged[-1][1], to_us)
            else:
                merged.append((from_us, to_us))
        return merged

    def during_us(self, from_us: int, to_us: int) -> int:
        """How long the machine stalled between two instants."""
        return sum(max(0, min(to_us, end) - max(from_us, begin)) for begin, end in self.intervals)

    @property
    def expired_leases(self) -> int:
        """How many stalls were long enough to cause an election."""
        return sum(end - begin >= LEASE_STALL_US for begin, end in self.intervals)

    @contextmanager
    def at_most(self, seconds: float, what: str) -> Iterator[None]:
        """Fail if the block takes longer than `seconds`, not counting stalls."""
        from_us = now_us()
        yield
        to_us = now_us()
        if to_us - from_us > seconds * SECOND_US:
            time.sleep(DISK_PROBE_SECONDS)  # a stall that has just ended may not be recorded yet
            took, stalled = (to_us - from_us) / SECOND_US, self.during_us(from_us, to_us) / SECOND_US
            assert took - stalled <= seconds, f"{what} took {took:.3f} s, limit {seconds:g} s, stalled {stalled:.3f} s"

    @contextmanager
    def recording(self, file: Path) -> Iterator[None]:
        """Record during the block. `file` is created on the disk that is to be watched."""
        probes: list[Callable[[], None]] = [partial(self._probe_cpu, cpu) for cpu in os.sched_getaffinity(0)]
        threads = [threading.Thread(target=probe, daemon=True) for probe in (*probes, partial(self._probe_disk, file))]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            for thread in threads:
                thread.join()

    def _probe_cpu(self, cpu: int) -> None:
        os.sched_setaffinity(0, {cpu})  # applies to this thread only
        awake_us = now_us()
        while not self._stopped.wait(PROBE_SECONDS):
            due_us, awake_us = awake_us + round(PROBE_SECONDS * SECOND_US), now_us()
            self.record(due_us, awake_us)

    def _probe_disk(self, file: Path) -> None:
        with file.open("wb", buffering=0) as stream:
            while not self._stopped.wait(DISK_PROBE_SECONDS):
                from_us = now_us()
                os.pwrite(stream.fileno(), b"x", 0)
                os.fsync(stream.fileno())
                self.record(from_us, now_us())
