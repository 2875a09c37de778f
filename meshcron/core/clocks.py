"""Tracks the two clocks that all agents share: cluster time, for deadlines, and the cluster's wall time, for schedules.

Cluster time is the leader's monotonic clock (CLOCK_BOOTTIME) plus a constant, so it never goes backward during a term.
Other agents estimate it from the leader's least delayed timestamp.

Wall time is cluster time plus an offset. The offset is adjusted gradually, so that wall time approaches the median of
the voters' wall clocks. It jumps only through a committed ClockStep entry.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from meshcron.domain.model import SECOND_US, Instant

STEP_US = 30 * SECOND_US
"""A clock difference above this is committed as a step. Smaller differences are corrected gradually."""

SLEW_FAST_ABOVE_US = SECOND_US
SLEW_SLOW_US_PER_S = 500
"""The slew rate for differences under 1 s: 0.5 ms per second."""
SLEW_FAST_US_PER_S = 50_000
"""The slew rate for larger differences: 50 ms per second, so that correcting 20 s takes 7 minutes."""

AGREE_US = 2 * SECOND_US
"""Two wall clocks agree if they differ by no more than this."""

SKEW_CHECKS = 3
"""How many consecutive checks must find the same skew before it is reported. A single heartbeat may be minutes old."""

WINDOW_US = 5 * SECOND_US
"""The estimate uses the least delayed timestamp of the last two windows, so that clock drift does not accumulate."""

BACK_US = 1000
"""How far a follower may move its estimate of cluster time back after each window: 200 ppm, more than any real
drift."""

RESYNC_ABOVE_US = SECOND_US
"""How far a new leader must be behind a follower's estimate before the follower steps back to it."""

RESYNC_STAMPS = 4
"""How many stamps of a new leader a follower needs before it steps back. Fewer may be left over from a suspend."""


class ClusterClock:
    """Converts readings of this machine's clocks to cluster time and the cluster's wall time."""

    def __init__(self) -> None:
        self.offset_us = 0
        """Wall time minus cluster time."""
        self.running = False
        """Whether cluster time is known: this agent is the leader or has received a timestamp from one."""
        self.leads = False
        self._lead_us = 0
        """Cluster time minus the local monotonic clock."""
        self._best_us = 0
        self._window_boot_us = 0
        self._slewed_boot_us = 0
        self._term = (0, 0)
        self._new_stamps: int | None = None
        """How many stamps have arrived since the leader changed. None once the estimate was compared with them."""

    # As a follower

    def see_term(self, now: Instant, term: tuple[int, int]) -> None:
        """Start a new estimate of cluster time if the leader has changed. Call this before `hear`, for each leader
        heartbeat.

        `term` is the leader's (generation, Raft term). A leader that has just booted with a slow wall clock may be
        behind this agent's estimate. With the old estimate, this agent would reject every run request as late.
        """
        if term != self._term:
            self._term, self._new_stamps, self._window_boot_us = term, 0, now.boot_us

    def hear(self, now: Instant, cluster_us: int) -> None:
        """Update the estimate of cluster time from a leader's timestamp. The least delayed timestamp is the most
        accurate."""
        if self.leads or not cluster_us:
            return
        sample_us = cluster_us - now.boot_us
        if not self.running:
            self._lead_us = self._best_us = sample_us
            self._window_boot_us = now.boot_us
            self.running = True
        self._best_us = sample_us if self._new_stamps == 0 else max(self._best_us, sample_us)
        self._lead_us = max(self._lead_us, sample_us)
        if self._new_stamps is not None:
            self._new_stamps += 1
            if self._new_stamps < RESYNC_STAMPS:
                return
        if now.boot_us - self._window_boot_us >= WINDOW_US:
            if self._new_stamps is not None and self._lead_us - self._best_us > RESYNC_ABOVE_US:
                self._lead_us = self._best_us
            self._new_stamps = None
            self._lead_us = max(self._best_us, self._lead_us - BACK_US)
            self._best_us, self._window_boot_us = sample_us, now.boot_us

    # As the leader

    def lead(self, now: Instant, committed: tuple[int, int, int], marks_us: Collection[int], wall_us: int) -> None:
        """Make this agent the source of cluster time, when it becomes the leader.

        Time continues from this agent's current estimate. If there is none, it continues from `committed`, plus the
        wall time elapsed since. `committed` is the last (cluster time, wall time, offset) in the log. A new cluster
        starts with cluster time equal to wall time.

        `marks_us` holds cluster times that the voters know to have passed. Time never starts below any of them.
        """
        cluster_us, committed_wall_us, offset_us = committed
        if cluster_us == 0:
            cluster_us, committed_wall_us, offset_us = wall_us, wall_us, 0
        if not self.running:
            self._lead_us = cluster_us + max(0, wall_us - committed_wall_us) - now.boot_us
        self._lead_us = max(self._lead_us, cluster_us - now.boot_us, *(mark - now.boot_us for mark in marks_us))
        self._slewed_boot_us = now.boot_us
        self.offset_us = offset_us
        self.running = self.leads = True

    def follow(self, now: Instant) -> None:
        """Stop being the source of cluster time. The current estimate is kept until the next leader's timestamps
        correct it."""
        self.leads = False
        self._best_us, self._window_boot_us = self._lead_us, now.boot_us

    # Conversions

    def cluster_us(self, now: Instant) -> int:
        """Convert a local clock reading to cluster time. Valid only while `running` is true."""
        return self._lead_us + now.boot_us

    def wall_us(self, now: Instant) -> int:
        """Convert a local clock reading to the cluster's wall time, which schedules are evaluated against."""
        return self.cluster_us(now) + self.offset_us

    def boot_us(self, cluster_us: int) -> int:
        """Convert a cluster time to this machine's monotonic clock."""
        return cluster_us - self._lead_us

    # Adjusting wall time on the leader

    def slew(self, now: Instant, wall_us: int) -> int:
        """Move the cluster's wall time a small step toward `wall_us`, and return 0.

        The step is limited by the time since the last call. If the difference exceeds STEP_US, nothing is changed and
        the difference is returned. The caller must then correct it with a ClockStep entry.
        """
        difference = wall_us - self.wall_us(now)
        if abs(difference) > STEP_US:
            return difference
        rate = SLEW_SLOW_US_PER_S if abs(difference) < SLEW_FAST_ABOVE_US else SLEW_FAST_US_PER_S
        most = max(0, now.boot_us - self._slewed_boot_us) * rate // SECOND_US
        self._slewed_boot_us = now.boot_us
        self.offset_us += max(-most, min(most, difference))
        return 0

    def step(self, now: Instant, offset_us: int) -> None:
        """Apply the new wall time offset of a committed ClockStep entry."""
        self.offset_us = offset_us
        self._slewed_boot_us = now.boot_us


def agreed_wall_us(walls_us: Collection[int], voters: int) -> int | None:
    """Return the time that the voters' wall clocks agree on (their median), or None if they disagree.

    They agree if a majority of all `voters` is within AGREE_US of the median. A mean is never used: one of two clocks
    may be an hour off. On None, the caller leaves the cluster's wall time as it is.
    """
    ordered = sorted(walls_us)
    if 2 * len(ordered) <= voters:
        return None
    median = ordered[(len(ordered) - 1) // 2]
    agreeing = sum(abs(wall - median) <= AGREE_US for wall in ordered)
    return median if 2 * agreeing > voters else None


class SkewDetector:
    """Detects members whose clocks are steadily more than AGREE_US ahead of or behind the voters' median.

    Each wrong clock is reported once. It can be reported again after it was corrected, its machine was unreachable, or
    its error changed.
    """

    def __init__(self) -> None:
        self._seen: dict[str, tuple[int, int]] = {}
        """By node id: the skew when it was first observed, and the number of consecutive checks that observed it."""
        self._wrong: dict[str, int] = {}
        """The confirmed skew of each incorrect clock, by node id."""

    def ahead_us(self, node_id: str) -> int:
        """Return how far a member's clock is ahead, or 0 unless its skew is confirmed."""
        return self._wrong.get(node_id, 0)

    def look(self, ahead_us: Mapping[str, int]) -> list[str]:
        """Record the skews measured since the last call (`ahead_us`, by node id), and return the members to report
        now."""
        before, self._seen = self._seen, {}
        for node_id, ahead in ahead_us.items():
            if abs(ahead) <= AGREE_US:
                self._wrong.pop(node_id, None)
                continue
            first, looks = before.get(node_id, (ahead, 0))
            same = abs(ahead - first) <= AGREE_US
            self._seen[node_id] = (first, looks + 1) if same else (ahead, 1)
            if self._seen[node_id][1] >= SKEW_CHECKS:
                self._wrong[node_id] = ahead
        return [node_id for node_id, (_, looks) in self._seen.items() if looks == SKEW_CHECKS]
