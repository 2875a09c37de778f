"""Adapts the election timeout to the response times of the voters.

The base timeout is `Timing.sticky_us`, 750 ms. A leader requests at least 938 ms, which allows fewer Appends. The
timeout grows when busy processors or links slow the responses, so that a slow leader is not replaced and elections
become rarer. The leader requests a timeout in each Append, and each voter confirms the value in its response.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.core.timing import Timing
from meshcron.domain.constants import SECOND_US

RESPONSE_FACTOR = 4
"""The election timeout is this multiple of the slowest recent response time."""

ELECTION_TIMEOUT_MAX_US = 6 * SECOND_US
"""The maximum election timeout. It ensures that a dead leader is replaced within ten seconds."""

PER_MEMBER_US = 20_000
CROWD_TIMEOUT_MAX_US = 2 * SECOND_US
"""The election timeout is at least PER_MEMBER_US for each member, up to this limit. Many members that join or
reconnect at once load the leader too suddenly for the timeout to adapt. The limit is below the time for which runs are
ordered ahead."""

PER_TARGET_US = 60_000
"""For one window after the leader has ordered runs, the election timeout is at least this long for each machine that
runs one. The machines all start and report at the same instant."""

WINDOW_US = 10 * SECOND_US
"""The length of a measurement window. The slowest response of the current and the previous window counts."""


class ResponseTimes(Struct):
    """Tracks the maximum recent response time of one follower."""

    worst_us: int = 0
    before_us: int = 0
    """The maximum response time in the previous window."""
    window_boot_us: int = 0

    def add(self, took_us: int, now_boot_us: int) -> None:
        if now_boot_us - self.window_boot_us >= WINDOW_US:
            self.before_us, self.worst_us, self.window_boot_us = self.worst_us, 0, now_boot_us
        self.worst_us = max(self.worst_us, took_us)

    def at(self, now_boot_us: int) -> int:
        """Return the maximum recent response time, or 0 if there was no recent response."""
        if now_boot_us - self.window_boot_us >= 2 * WINDOW_US:
            return 0
        return max(self.worst_us, self.before_us)


class ExpectedLoad(Struct):
    """Tracks the largest number of machines on which the leader has recently ordered runs with one entry."""

    targets: int = 0
    until_boot_us: int = 0

    def add(self, targets: int, now_boot_us: int) -> None:
        if targets >= self.at(now_boot_us):
            self.targets, self.until_boot_us = targets, now_boot_us + WINDOW_US

    def at(self, now_boot_us: int) -> int:
        return self.targets if now_boot_us < self.until_boot_us else 0


def election_timeout_for(answer_us: int, timing: Timing, members: int = 1, targets: int = 0) -> int:
    """Return the election timeout that a leader requests when its voters take `answer_us` to respond, and `targets` of
    its `members` are about to start a run."""
    crowd_us = min(members * PER_MEMBER_US, CROWD_TIMEOUT_MAX_US)
    wanted_us = max(idle_timeout_for(timing), RESPONSE_FACTOR * answer_us, crowd_us, targets * PER_TARGET_US)
    return bounded(wanted_us, timing)


def idle_timeout_for(timing: Timing) -> int:
    """Return the election timeout that allows one Append per heartbeat interval: 938 ms in a LAN.

    Its lease leaves a response as much time as the base lease does with an Append every `append_us` (500 ms).
    """
    return (timing.lease_us + timing.beat_us - timing.append_us) * timing.sticky_us // timing.lease_us


def learner_timeout_for(timeout_us: int, timing: Timing) -> int:
    """Return how long a learner waits for an Append before it reports that there is no leader."""
    return bounded(timeout_us + timing.pause_us, timing)


def bounded(timeout_us: int, timing: Timing) -> int:
    """Clamp an election timeout to the range that a voter accepts."""
    return max(timing.sticky_us, min(timeout_us, ELECTION_TIMEOUT_MAX_US))


def lease_for(timeout_us: int, timing: Timing) -> int:
    """Return the length of the leader's lease, given the election timeout `timeout_us`.

    The lease is how long a leader may continue without a response from a majority. It is shorter than the election
    timeout, so it expires before any voter supports another candidate.
    """
    return timeout_us * timing.lease_us // timing.sticky_us


def disk_limit_for(timeout_us: int, timing: Timing) -> int:
    """Return how long a leader waits for its own disk. The limit scales with the election timeout, since load slows
    both."""
    return timeout_us * timing.fsync_us // timing.sticky_us
