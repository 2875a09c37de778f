"""Records when the cluster had no leader, so that an agent can tell whether it ran while older data was restored.

Each agent keeps its own record, outside the log. Replicas send theirs in heartbeats, so a member that was offline
learns that the others had a leader meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.catalog.state.state import State
from meshcron.core.clocks import AGREE_US, ClusterClock
from meshcron.core.turn import Turn
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.continuity import Age, Beginning, Continuity, Gap, Rival, StoredContinuity
from meshcron.formats.rows import MetaRow

KEY = "continuity"
"""The key of the `meta` row with this agent's record. The log does not depend on it."""

IDLE_SAVE_US = 10 * MINUTE_US
"""How often an idle replica stores that it has a leader. After a power cut, it counts as off since the last time.

An idle worker does not, so that its disks can sleep. It has no data that a restore could replace.
"""

BUSY_SAVE_US = SECOND_US
"""How often a replica that writes to its disk anyway stores that it has a leader."""

ELECTION_US = 10 * SECOND_US
"""A shorter time without a leader is a failover, and no gap. A restart of the agent is always one."""

DELAY_US = SECOND_US
"""How much later than its true time a generation may seem to begin, because a response was delayed."""

GAPS_MAX, RIVALS_MAX = 8, 4
"""How many of the newest are kept. A forgotten gap counts as a time with a leader, which loses no data."""


def common_gaps(ours: Iterable[Gap], theirs: tuple[Gap, ...]) -> tuple[Gap, ...]:
    """Return the periods in which neither of two agents knew of a leader."""
    overlaps = (
        replace(max(gap, other), until_cluster_us=min(gap.until_cluster_us, other.until_cluster_us))
        for gap in ours
        for other in theirs
    )
    return tuple(sorted({gap for gap in overlaps if gap.from_cluster_us < gap.until_cluster_us}))[-GAPS_MAX:]


def _newest(rivals: Iterable[Rival]) -> tuple[Rival, ...]:
    """Keep one record of each generation: the first that is certain, or else the first."""
    by_generation = {rival.generation: rival for rival in sorted(rivals, reverse=True)}
    return tuple(sorted(by_generation.values(), key=lambda rival: (rival.found_wall_us, rival))[-RIVALS_MAX:])


class ContinuityRecord:
    """This agent's knowledge of the cluster's gaps, of the beginning of its generation, and of its rivals."""

    def __init__(self, meta: Mapping[str, str], state: State, clock: ClusterClock, new_generation: int) -> None:
        """`new_generation` is the generation that this start of the agent begins, or 0."""
        stored = StoredContinuity(Continuity(), state.clock.cluster_us, state.clock.offset_us)
        if KEY in meta:
            stored = msgspec.json.decode(meta[KEY], type=StoredContinuity)
        self._clock = clock
        self._new_generation = new_generation
        self.shared = stored.shared
        self.is_led = False
        self._led_cluster_us = self._saved_cluster_us = stored.led_cluster_us
        self._offset_us = stored.offset_us
        self._started_boot_us = 0
        self._led_boot_us: int | None = None
        """When this process last knew of a leader."""

    def start(self, now: Instant) -> None:
        self._started_boot_us = now.boot_us

    # Recording

    def note_leader(self, led_boot_us: int, offset_us: int, turn: Turn, *, is_replica: bool) -> None:
        """Record that a leader was alive at `led_boot_us`, when the wall time was cluster time plus `offset_us`."""
        before, led_us = self.shared, self._clock.cluster_us(turn.now) - (turn.now.boot_us - led_boot_us)
        if self._led_boot_us is None or led_boot_us - self._led_boot_us >= ELECTION_US:
            gap = Gap(min(self._led_cluster_us, led_us - 1), led_us, self._offset_us)
            self.shared = replace(before, gaps=(*before.gaps, gap)[-GAPS_MAX:])
        if self._is_beginning():
            began_us = led_us - (led_boot_us - self._started_boot_us)
            self.shared = Continuity(self.shared.gaps, Beginning(self._new_generation, began_us, self._led_cluster_us))
        self.is_led, self._led_boot_us, self._led_cluster_us, self._offset_us = True, led_boot_us, led_us, offset_us
        if self.shared is not before:
            self.save(turn)
        elif is_replica:
            self.save(turn, IDLE_SAVE_US)

    def note_no_leader(self, turn: Turn) -> None:
        if self.is_led:
            self.is_led = False
            self.save(turn, BUSY_SAVE_US)

    def save(self, turn: Turn, after_us: int = 0) -> None:
        """Store the record if the stored time of the last leader is at least `after_us` behind."""
        if self._led_cluster_us - self._saved_cluster_us >= after_us or not after_us:
            self._saved_cluster_us = self._led_cluster_us
            turn.write(MetaRow(KEY, json_text(StoredContinuity(self.shared, self._led_cluster_us, self._offset_us))))

    def merge(self, theirs: Continuity, turn: Turn) -> None:
        """Add what a replica knows. Both records must reach up to now, so both agents must have a leader."""
        ours = self.shared
        if theirs == ours or not self.is_led:
            return
        self._change(
            Continuity(
                common_gaps(ours.gaps, theirs.gaps[-GAPS_MAX:]),
                max(filter(None, (ours.beginning, theirs.beginning)), default=None),
                _newest((*ours.rivals, *theirs.rivals)),
            ),
            turn,
        )

    def add_rival(self, rival: Rival, turn: Turn) -> None:
        self._change(replace(self.shared, rivals=_newest((*self.shared.rivals, rival))), turn)

    def _change(self, shared: Continuity, turn: Turn) -> None:
        if shared != self.shared:
            self.shared = shared
            self.save(turn)

    # Queries

    def rival(self, generation: int) -> Rival | None:
        return next((rival for rival in self.shared.rivals if rival.generation == generation), None)

    def unled_us(self, now: Instant) -> int:
        """Return for how long this process has known of no leader."""
        return 0 if self.is_led else now.boot_us - (self._led_boot_us or self._started_boot_us)

    def age(self, generation: int, now: Instant) -> Age | None:
        """Return how long ago this agent's `generation` began, or None if that is unknown."""
        cluster_us, wall_us = self._times(now)
        if self._is_beginning():
            return Age(now.boot_us - self._started_boot_us, wall_us, self._led_cluster_us)
        beginning = self.shared.beginning
        if beginning is None or beginning.generation != generation:
            return None
        began_us = max(beginning.cluster_us, beginning.data_cluster_us)
        is_exact = all(gap.from_cluster_us <= began_us for gap in self.shared.gaps)
        return Age(max(0, cluster_us - beginning.cluster_us), wall_us, beginning.data_cluster_us, is_exact)

    def had_leader(self, age: Age, now: Instant) -> bool | None:
        """Whether the cluster had a leader when another generation began. None if that cannot be told now.

        While agents run, their monotonic clocks decide. Only wall clocks show how long all were off. So if the two
        sides' clocks differ, and would give different results, there is none.
        """
        if not self.is_led and self.unled_us(now) > age.age_us:
            return False
        cluster_us, wall_us = self._times(now)
        then_us, gaps = cluster_us - age.age_us, self.shared.gaps
        if not self.is_led:
            gaps += (Gap(self._led_cluster_us, cluster_us, self._offset_us),)
        elif then_us > self._led_cluster_us:
            return None  # the leader's next heartbeat tells, or its absence
        starts_us = [gap.from_cluster_us + gap.offset_us for gap in gaps if then_us < gap.until_cluster_us + DELAY_US]
        clocks_us = (wall_us,) if abs(wall_us - age.wall_us) <= AGREE_US else (wall_us, age.wall_us)
        results = {all(clock_us - age.age_us <= start_us for start_us in starts_us) for clock_us in clocks_us}
        return results.pop() if len(results) == 1 else None

    def has_lost_time(self, age: Age, now: Instant) -> bool:
        """Whether this agent seems to have stood still without noticing, as in a snapshot that includes the memory.

        By its clock it has run without a gap, but the other generation began before its own data last had a leader.
        """
        is_unbroken = self.is_led and all(gap.until_cluster_us <= age.data_cluster_us for gap in self.shared.gaps)
        return is_unbroken and self._times(now)[0] - age.age_us + DELAY_US < age.data_cluster_us

    def _is_beginning(self) -> bool:
        beginning = self.shared.beginning
        return self._new_generation > (beginning.generation if beginning else 0)

    def _times(self, now: Instant) -> tuple[int, int]:
        """Return cluster time and wall time. Until this process has had a leader, they follow the machine's clock."""
        if self._led_boot_us is None:
            return max(self._led_cluster_us, now.wall_us - self._offset_us), now.wall_us
        cluster_us = self._led_cluster_us + now.boot_us - self._led_boot_us
        return cluster_us, cluster_us + self._offset_us
