"""Compares the times of `@at` jobs. One time can be written in several ways."""

from __future__ import annotations

from meshcron.core.catalog.state.state import State
from meshcron.core.schedule.schedule import parse
from meshcron.domain.model import Job


def has_new_time(old: Job, new: Job) -> bool:
    """Whether an edit gives an `@at` job another time."""
    return old.runs_once and new.runs_once and _instant_us(old.schedule) != _instant_us(new.schedule)


def has_already_run(state: State, job: Job) -> bool:
    """Whether a success has deleted a job with the same name and `@at` time, once that time was decided."""
    at_us = _instant_us(job.schedule) if job.runs_once else 0
    earlier = state.finished.by_name.get(job.name, ()) if at_us else ()
    return any(
        at_us <= finished.cursor_wall_us and finished.schedule and _instant_us(finished.schedule) == at_us
        for finished in earlier
    )


def _instant_us(schedule: str) -> int:
    return parse(schedule).next_after(0) or 0
