"""Decides how long the voters wait for a silent leader before they look for another one.

On an idle machine that is `sticky_us`, three quarters of a second. Where answers come late, because processors or links
are busy, it grows with them. So a slow leader keeps its place, and elections become rarer. The leader names the time in
each append, and each voter promises it in its answer. An agent of an older release promises nothing, and counts as one
that waits for `sticky_us`.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.core.timing import Timing
from meshcron.domain.model import SECOND_US

ANSWERS = 4
"""A leader may be silent for as long as this many of the slowest answers of late."""

PATIENCE_MAX_US = 6 * SECOND_US
"""The longest patience: a leader that is really gone is replaced within ten seconds."""

WINDOW_US = 10 * SECOND_US
"""The slowest answer of this window and of the one before it counts."""


class Slowest(Struct):
    """The slowest recent answer of one follower."""

    worst_us: int = 0
    before_us: int = 0
    """The slowest answer in the window before."""
    window_boot_us: int = 0

    def add(self, took_us: int, now_boot_us: int) -> None:
        if now_boot_us - self.window_boot_us >= WINDOW_US:
            self.before_us, self.worst_us, self.window_boot_us = self.worst_us, 0, now_boot_us
        self.worst_us = max(self.worst_us, took_us)

    def at(self, now_boot_us: int) -> int:
        """How long the slowest answer took; 0 = none came recently."""
        if now_boot_us - self.window_boot_us >= 2 * WINDOW_US:
            return 0
        return max(self.worst_us, self.before_us)


def patience_for(answer_us: int, timing: Timing) -> int:
    """The patience that a leader asks for when its voters answer this late."""
    return bounded(ANSWERS * answer_us, timing)


def bounded(patience_us: int, timing: Timing) -> int:
    """A patience that a voter may promise, whatever it is asked for."""
    return max(timing.sticky_us, min(patience_us, PATIENCE_MAX_US))


def lease_for(patience_us: int, timing: Timing) -> int:
    """How long a leader may rely on a promise. It stops before any voter helps another one."""
    return patience_us * timing.lease_us // timing.sticky_us


def disk_limit_for(patience_us: int, timing: Timing) -> int:
    """How long a leader waits for its own disk. On a busy machine that answers late, too."""
    return patience_us * timing.fsync_us // timing.sticky_us
