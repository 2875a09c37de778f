"""Warnings about an `@at` job whose time has already run, or whose run a write or a manual run cancels."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from meshcron.domain.commands import JobView
from meshcron.domain.model import Job, Status, is_scheduled_run
from meshcron.domain.pauses import time_words
from meshcron.domain.reasons import RESCHEDULED
from meshcron.service.advice.remedies import Advice
from meshcron.service.advice.timing import first_tick
from meshcron.service.service import Service

ALREADY_RUN = "an ephemeral job with this name has already run for this time, so it will not run again"

RECORDS_MAX = 20
"""How many of a job's newest records are searched for a cancelled attempt."""


def of_write(service: Service, job: Job) -> Iterator[Advice]:
    """The job need not be stored yet."""
    if not job.runs_once:
        return
    if service.schedules.has_already_run(job):
        yield Advice("schedule", ALREADY_RUN, ("to run it again, choose another time",))
    if _cancels(service, job):
        yield Advice("schedule", "the new time cancels the attempts for the previous time that had not started")


def of_manual_run(view: JobView) -> list[str]:
    """A warning if a success would delete an ephemeral job before its time. A job with children is never deleted."""
    job = view.job
    if not (job.ephemeral and job.runs_once and view.next_wall_us) or job.disabled or view.dependents:
        return []
    return [
        f'"{job.name}" is ephemeral, so a success deletes it and cancels its run at {time_words(view.next_wall_us)}'
    ]


def _cancels(service: Service, job: Job) -> bool:
    view, catalog = service.find_job(job.name), service.catalog
    if view is None or not view.job.runs_once:
        return False
    armed = [
        execution
        for execution in catalog.open.values()
        if execution.uid == view.uid and execution.status is Status.ARMED
    ]
    if view.job.schedule != job.schedule:
        run_ids = [execution.run_id for execution in armed] + [
            waiting_run.run_id for waiting_run in catalog.waiting_for(view.uid)
        ]
        old, new = (
            replace(definition, jitter=0, starts_at_wall_us=0, expires_at_wall_us=0) for definition in (view.job, job)
        )
        return any(map(is_scheduled_run, run_ids)) and first_tick(service, old, 0) != first_tick(service, new, 0)
    records = service.tables.history(filters={"uid": view.uid}, offset=0, limit=RECORDS_MAX)
    cancelled = (*armed, *(record for record in records if record.revision == view.revision))
    return any(execution.reason == RESCHEDULED + job.schedule for execution in cancelled)
