"""Converts what wait4(2) reports about a child into its CPU time and peak memory."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from resource import struct_rusage

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Usage

MARGIN = 1.1
"""The factor by which a child's peak must exceed the agent's. The kernel counts resident pages only approximately."""


class UsageMeter:
    """A spawned child shares the agent's memory until its exec, so its `ru_maxrss` is at least the agent's peak at that
    time. Only a higher value is the child's own. A peak never falls, so the agent's can be read after the exit."""

    def __init__(self) -> None:
        self._own_kib = 0

    def usage(self, used: struct_rusage) -> Usage:
        """Return the usage of a child and of the descendants that were waited for."""
        cpu_us = round((used.ru_utime + used.ru_stime) * SECOND_US)
        return Usage(cpu_us, used.ru_maxrss * 1024 if self._exceeds_own_peak(used.ru_maxrss) else 0)

    def _exceeds_own_peak(self, kib: int) -> bool:
        if kib <= self._own_kib * MARGIN:  # most jobs, which therefore cost no system call
            return False
        with suppress(OSError):  # out of descriptors
            # The agent's own ru_maxrss would include the peak of the program that has started it.
            if found := re.search(rb"^VmHWM:\s*([0-9]+)", Path("/proc/self/status").read_bytes(), re.MULTILINE):
                self._own_kib = int(found[1])
                return kib > self._own_kib * MARGIN
        return False
