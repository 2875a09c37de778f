"""Tracks the two clocks that all agents share: cluster time, for deadlines, and the cluster's wall time, for schedules.

Cluster time is the leader's monotonic clock (CLOCK_BOOTTIME) plus a constant, so it never goes backward during a term.
Other agents estimate it from the leader's least delayed timestamp.

Wall time is cluster time plus an offset, and follows the median of the voters' wall clocks. A small difference is
slewed. A larger one is committed as a ClockStep entry.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant

STEP_US = SECOND_US // 2
"""A clock difference above this is committed as a step. Smaller differences are slewed."""

STEP_READINGS = 3
"""How many consecutive readings must find the same difference before it becomes a step."""

SLEW_US_PER_S = 500
"""The slew rate: 0.5 ms per second, more than any real drift."""

AGREE_US = 2 * SECOND_US
"""Two wall clocks agree if they differ by no more than this."""

NOTIFY_US = 30 * SECOND_US
"""A wrong clock or a step of at least this size is a `clock` event. Smaller ones are only logged."""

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

BACKLOG_US = SECOND_US // 10
"""How long an agent may take to read the messages that have waited for it."""


class ClusterClock:
    """Converts readings of this machine's clocks to cluster time and the cluster's wall time."""

    def __init__(self) -> None:
        self.offset_us = 0
        """Wall time minus cluster time."""
        self.running = False
        """Whether cluster time is known: this agent is the leader or has received a timestamp from one."""
        self.leads = False
        self.settled_boot_us = 0
        """Until this time, waiting messages may still move the estimate far forward, so no process may start."""
        self._first_boot_us: int | None = None
        """When the first timestamps arrived, until a later one follows. They may have waited for the agent's start."""
        self._lead_us = 0
        """Cluster time minus the local monotonic clock."""
        self._best_us = 0
        self._window_boot_us = 0
        self._slewed_boot_us = 0
        self._term = (0, 0)
        self._new_stamps: int | None = None
        """How many stamps have arrived since the leader changed. None once the estimate was compared with them."""

    # As a follower

    def note_term(self, now: Instant, term: tuple[int, int]) -> None:
        """Start a new estimate of cluster time if the leader has changed. Call this before `on_leader_time`, for
        each leader heartbeat.

        `term` is the leader's (generation, Raft term). A leader that has just booted with a slow wall clock may be
        behind this agent's estimate. With the old estimate, this agent would reject every run request as late.
        """
        if term != self._term:
            self._term, self._new_stamps, self._window_boot_us = term, 0, now.boot_us

    def forget_term(self) -> None:
        """Treat the next leader as a new one, even if it has the same term. It may have been rolled back."""
        self._term = (0, 0)

    def on_leader_time(self, now: Instant, cluster_us: int) -> None:
        """Update the estimate of cluster time from a leader's timestamp. The least delayed timestamp is the most
        accurate."""
        if self.leads or not cluster_us:
            return
        sample_us = cluster_us - now.boot_us
        if not self.running:
            self._lead_us = self._best_us = sample_us
            self._window_boot_us = self._first_boot_us = now.boot_us
            self.running = True
        elif self._first_boot_us is not None and now.boot_us - self._first_boot_us > BACKLOG_US:
            if now.boot_us - self._first_boot_us > WINDOW_US:  # the agent may have been frozen, so this one is old too
                self.settled_boot_us = now.boot_us + BACKLOG_US
            self._first_boot_us = None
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

        Time continues from this agent's current estimate. If there is none, it starts where the cluster's wall time is
        `wall_us`, but not before `committed`, the last (cluster time, wall clock, offset) in the log. The wall clock in
        the log is not used: it is that of one leader, and may be wrong. A new cluster starts with cluster time equal to
        wall time.

        `marks_us` holds cluster times that the voters know to have passed. Time never starts below any of them.
        """
        cluster_us, _, offset_us = committed
        if cluster_us == 0:
            cluster_us, offset_us = wall_us, 0
        if not self.running:
            self._lead_us = wall_us - offset_us - now.boot_us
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

    def slew(self, now: Instant, wall_us: int) -> None:
        """Move the cluster's wall time toward `wall_us`, as far as the time since the last call allows."""
        most = max(0, now.boot_us - self._slewed_boot_us) * SLEW_US_PER_S // SECOND_US
        self._slewed_boot_us = now.boot_us
        self.offset_us += max(-most, min(most, wall_us - self.wall_us(now)))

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


class StepDetector:
    """Decides from consecutive readings of the voters' clocks whether the cluster's wall time must step."""

    def __init__(self) -> None:
        self._readings_us: list[int] = []

    @property
    def is_counting(self) -> bool:
        """Whether the last reading may lead to a step."""
        return bool(self._readings_us)

    def record_reading(self, agreed_us: int, each_us: Collection[int], voters: int) -> int:
        """Record a reading, and return the size of the step to take now; 0 = none.

        `agreed_us` is how far the voters' median is ahead of the cluster's wall time, and `each_us` how far each of
        their clocks is. Delay only makes a clock seem slow, so the step is the highest of the readings.
        """
        sign = 1 if agreed_us > 0 else -1
        if 2 * sum(sign * reading_us > STEP_US for reading_us in each_us) <= voters:
            self._readings_us = []
            return 0
        if any(abs(agreed_us - reading_us) > STEP_US for reading_us in self._readings_us):
            self._readings_us = []
        self._readings_us.append(agreed_us)
        if len(self._readings_us) < STEP_READINGS:
            return 0
        step_us, self._readings_us = max(self._readings_us), []
        return step_us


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

    def record_skews(self, ahead_us: Mapping[str, int], online: Iterable[str] = ()) -> list[str]:
        """Record the skews measured since the last call (`ahead_us`, by node id), and return the members to report now.

        An `online` member without a measurement keeps its count, because its next heartbeat is not due yet.
        """
        before = self._seen
        self._seen = {node_id: before[node_id] for node_id in online if node_id in before and node_id not in ahead_us}
        for node_id, ahead in ahead_us.items():
            if abs(ahead) <= AGREE_US:
                self._wrong.pop(node_id, None)
                continue
            first, looks = before.get(node_id, (ahead, 0))
            same = abs(ahead - first) <= AGREE_US
            self._seen[node_id] = (first, looks + 1) if same else (ahead, 1)
            if self._seen[node_id][1] >= SKEW_CHECKS:
                self._wrong[node_id] = ahead
        return [node_id for node_id, (_, looks) in self._seen.items() if looks == SKEW_CHECKS and node_id in ahead_us]
