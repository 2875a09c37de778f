"""Remembers what was told of each job: its failures in a row, and when trouble that goes on is told again."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import DAY_US, HOUR_US, MINUTE_US
from meshcron.domain.notices import EventType

AGAIN_US = MINUTE_US
"""Trouble that goes on is told again after this time at the earliest, then after four times as long, and so on."""

AGAIN_MAX_US = 12 * 60 * MINUTE_US
"""The longest such time. A job that fails every day is told every day."""

WELL_US = 15 * MINUTE_US
"""Trouble is told at once again when the job has gone well for this long."""

DURATIONS_MAX = 10
"""How many of its last good runs tell how long a job usually takes."""

TRACK = "track "
"""The rows of `meta` about what was told of a job begin with this; its uid follows."""


class Repeats(Struct, frozen=True, array_like=True):
    """When one kind of trouble of one job is told again, in cluster time."""

    next_us: int
    pause_us: int
    is_held: bool = False
    """A notice waits for `next_us`."""

    def tell(self, now_us: int) -> tuple[int, Repeats]:
        """When trouble of now is told, and what holds from then on."""
        longer_us = min(AGAIN_MAX_US, 4 * self.pause_us)
        if now_us >= self.next_us + AGAIN_MAX_US:
            return now_us, first_told(now_us)
        known = self
        if self.is_held and now_us >= self.next_us:  # the notice that was held is on its way
            known = Repeats(self.next_us + longer_us, longer_us)
        if now_us < known.next_us:
            return known.next_us, replace(known, is_held=True)
        return now_us, Repeats(now_us + longer_us, longer_us)

    def ended_well(self, now_us: int) -> Repeats:
        """The job has gone well."""
        return replace(self, next_us=min(self.next_us, now_us + WELL_US), pause_us=min(self.pause_us, WELL_US))


def first_told(now_us: int) -> Repeats:
    """Trouble is told for the first time, or for the first time in a long while."""
    return Repeats(now_us + AGAIN_US, AGAIN_US)


class Track(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """What was told of one job."""

    uid: int
    failures: int = 0
    """How many runs have failed in a row."""
    missed: int = 0
    """How many ticks in a row did not start."""
    failed_run: str = ""
    """The last run that has failed, on whatever agent."""
    is_told: bool = False
    """Somebody was told that the job fails, so its next success is a recovery."""
    repeats: dict[str, Repeats] = {}
    """By kind of trouble."""
    durations_us: tuple[int, ...] = ()
    """How long its last good runs took, the newest last. Only kept if somebody wants to be told of long runs."""
    watched: tuple[tuple[str, str], ...] = ()
    """(kind, run) of open runs that were told to be late or long."""
    unmatched: tuple[int, int] | None = None
    """The job's revision and the tick of the last notification that no machine can run it. Since protocol 4."""

    def is_reminder_due(self, revision: int, tick_wall_us: int, next_wall_us: int) -> bool:
        """Whether to report a tick that no machine can run: the first one of a revision, and then one each day."""
        if self.unmatched is None or self.unmatched[0] != revision:
            return True
        # A daily job must not skip its reminder because of jitter or daylight saving time.
        slack_us = HOUR_US if next_wall_us - tick_wall_us > HOUR_US else 0
        return abs(tick_wall_us - self.unmatched[1]) >= DAY_US - slack_us

    def tell(self, trouble: EventType, now_us: int) -> tuple[int, Track]:
        """When trouble of now is told, and what is known of the job from then on."""
        before = self.repeats.get(trouble)
        due_us, then = before.tell(now_us) if before else (now_us, first_told(now_us))
        return due_us, replace(self, repeats={**self.repeats, trouble: then})

    def ended_well(self, now_us: int) -> Track:
        """What is known of the job once a run has gone well everywhere."""
        recent = {kind: one for kind, one in self.repeats.items() if now_us < one.next_us + AGAIN_MAX_US}
        repeats = {kind: one.ended_well(now_us) for kind, one in recent.items()}
        return replace(self, failures=0, missed=0, failed_run="", is_told=False, repeats=repeats)

    def held_us(self) -> int:
        """Until when a notice about a failure is held; 0 = none is. Its recovery is told together with it."""
        failure = self.repeats.get("failure")
        return failure.next_us if failure and failure.is_held else 0


_decoder = msgspec.json.Decoder(Track)


def load_tracks(meta: Mapping[str, str]) -> dict[int, Track]:
    """What is known of each job, by its uid."""
    tracks = [_decoder.decode(text) for key, text in meta.items() if key.startswith(TRACK)]
    return {track.uid: track for track in tracks}
