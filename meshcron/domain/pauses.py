"""Pauses of a job, a tag or the whole cluster, and their text in the records of skipped ticks."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.constants import INDEFINITE_US, PAUSED_BY_CRONTAB, PAUSED_BY_FAILURES, SECOND_US
from meshcron.domain.model import Job, has_tags
from meshcron.domain.moments import moment_of

SKIPPED_BY_CRONTAB = f"paused by {PAUSED_BY_CRONTAB}"
"""How `pause_words` begins for the pause of a crontab."""


class Paused(Struct, frozen=True, omit_defaults=True):
    """A pause of the whole cluster, or of the machines with a tag."""

    tag: str = ""
    """The tag of the paused machines, such as `role=web`; "" = the whole cluster."""
    since_wall_us: int = 0
    until_wall_us: int = 0
    """When the pause expires; 0 = it lasts until resumed manually."""
    by: str = ""
    allow_new_jobs: bool = False
    """Whether jobs can be created during a pause of the whole cluster. Dkron's pause refuses them."""
    drain: bool = False
    """Whether the runs that need the machine wait too. Only the pause of one machine, by its name, has this."""

    def covers(self, wall_us: int) -> bool:
        """Whether the given time falls within the pause."""
        return self.since_wall_us <= wall_us and (not self.until_wall_us or wall_us < self.until_wall_us)

    def selects(self, tags: Mapping[str, str], facts: Mapping[str, str]) -> bool:
        """Whether this pause targets a tag of the machine with these tags and host attributes."""
        key, _, value = self.tag.partition("=")
        return bool(self.tag) and has_tags({key: value}, tags, facts)

    @property
    def words(self) -> str:
        """The reason in the record of a skipped tick, such as `paused until 2030-01-31 14:00 UTC by anna`."""
        return pause_words(self.until_wall_us, self.by, f"{self.tag} is " if self.tag else "")


def of_job(job: Job) -> Paused | None:
    """Return the job's own pause, which may have expired, or None if it has none."""
    if not job.paused_until:
        return None
    return Paused(until_wall_us=job.paused_until if job.paused_until < INDEFINITE_US else 0, by=job.paused_by)


def is_muted(job: Job, wall_us: int) -> bool:
    """Whether a job is a paused or disabled monitor. Its task still runs, but the runs are only recorded."""
    return job.is_monitor and (job.disabled or wall_us < job.paused_until)


def paused_by_failures(job: Job, count: int) -> Job:
    """Return the job with the pause that follows `count` failed runs in a row."""
    runs = "1 failed run" if count == 1 else f"{count} failed runs in a row"
    return replace(job, paused_until=INDEFINITE_US, paused_by=PAUSED_BY_FAILURES + runs)


def pausing_failures(job: Job) -> str:
    """The failures that have paused a job, such as `3 failed runs in a row`; "" if it is not paused for that reason."""
    return job.paused_by.removeprefix(PAUSED_BY_FAILURES) if job.paused_by.startswith(PAUSED_BY_FAILURES) else ""


def pause_words(until_wall_us: int, by: str, whose: str = "") -> str:
    """Format a pause as a stored skip reason. The time is in UTC, because every agent must produce the same text."""
    until = f" until {time_words(until_wall_us)}" if until_wall_us else ""
    return f"{whose}paused{until}{f' by {by}' if by else ''}"


def time_words(wall_us: int) -> str:
    """Format a time as `2030-01-31 14:00 UTC`, with seconds if they are not zero."""
    moment = moment_of(wall_us // SECOND_US)
    return moment.strftime("%Y-%m-%d %H:%M:%S UTC" if moment.second else "%Y-%m-%d %H:%M UTC")
