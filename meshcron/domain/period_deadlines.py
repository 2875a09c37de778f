"""The start deadline that `add`, `set` and the job form choose, so that a desktop catches up as under anacron.

The job stores the result. The API and job files have the same default for every job.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from meshcron.domain.constants import DAY_US, DEFAULT_START_DEADLINE_US
from meshcron.domain.health import is_per_machine
from meshcron.domain.model import Job, has_tags, lowest_count, without_counts
from meshcron.domain.notices import is_sometimes_offline

PERIOD_DAYS = {"@daily": 1, "@weekly": 7, "@monthly": 31, "@yearly": 366, "@annually": 366}
"""The schedules that say how often a job runs. Others name a time: `poweroff` at 18:00 must not run the next day."""

Machine = tuple[Mapping[str, str], Mapping[str, str]]
"""The tags and the host attributes of a member."""


def period_us(schedule: str) -> int:
    """The longest period of a schedule that names no time of day; otherwise 0."""
    expression = " ".join(word for word in schedule.lower().split() if not word.startswith(("tz=", "cron_tz=")))
    return PERIOD_DAYS.get(expression, 0) * DAY_US


def new_deadline_us(job: Job, machines: Sequence[Machine]) -> int:
    """The deadline of a new job: its period, if a run needs a machine that is sometimes offline.

    A job with a choice of machines needs none if it has enough servers, so its missed run is reported after an hour.
    """
    if job.reboots or job.is_monitor or job.catch_up == "skip":
        return DEFAULT_START_DEADLINE_US
    wanted = without_counts(job.tags)
    sleeps = [is_sometimes_offline(facts) for tags, facts in machines if has_tags(wanted, tags, facts)]
    has_enough_servers = not is_per_machine(job) and sleeps.count(False) >= (lowest_count(job.tags) or 1)
    if has_enough_servers or not any(sleeps):
        return DEFAULT_START_DEADLINE_US
    return period_us(job.schedule) or DEFAULT_START_DEADLINE_US


def edited_deadline_us(old: Job, job: Job, machines: Sequence[Machine]) -> int:
    """The deadline after an edit that names none. A period follows the schedule and the machines; others stay."""
    is_period = old.start_deadline_us == new_deadline_us(old, machines) != DEFAULT_START_DEADLINE_US
    return new_deadline_us(job, machines) if is_period else old.start_deadline_us
