"""Builds the entries for an edit of a suspended job, whose old schedule the leader may be unable to evaluate."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.due_ticks import DueTicks
from meshcron.core.schedule.quiet import quiet_of_job
from meshcron.domain.model import Job
from meshcron.domain.reasons import WAS_SUSPENDED
from meshcron.formats.entries import Entry, JobPut, Reseat, Skip


def settle_suspended(state: State, rules: DueTicks, job: JobState, wall_us: int) -> tuple[list[Entry], JobState]:
    """Return the entries that must precede the edit of a suspended job, and the job as they leave it.

    An edit of any other job waits until the scheduler has decided its due ticks, and has followed a step of the clock.
    """
    if _needs_reseat(state, job, wall_us):
        # If the edit is refused, the scheduler finds the next tick at the cursor, and computes it again.
        reseat = Reseat(((job.uid, job.revision, state.epoch, wall_us, wall_us),))
        return [reseat], replace(job, cursor_wall_us=wall_us)
    is_started_elsewhere = job.job.is_monitor or job.uid in state.holders.by_job
    if is_started_elsewhere or not job.cursor_wall_us < job.next_wall_us <= wall_us:
        return [], job
    skip = _due_ticks_record(state, rules, job, wall_us)
    return [skip], replace(job, cursor_wall_us=skip.to_wall_us)


def entries_without_schedule(
    state: State, rules: DueTicks, old: JobState, job: Job, wall_us: int, call: str
) -> list[Entry]:
    """Return the entries that disable, pause or acknowledge a job whose time zone the leader cannot read.

    Unless the job is disabled, its due times stay undecided, so they can still catch up.
    """
    needs_reseat = _needs_reseat(state, old, wall_us)
    preceding, settled = settle_suspended(state, rules, old, wall_us) if job.disabled or needs_reseat else ([], old)
    next_wall_us = wall_us if needs_reseat else old.next_wall_us
    put = JobPut(
        job=job,
        seen_revision=old.revision,
        seen_cursor_wall_us=settled.cursor_wall_us,
        wall_us=wall_us,
        cursor_wall_us=settled.cursor_wall_us,
        next_wall_us=0 if job.disabled else next_wall_us,
        call=call,
    )
    return [*preceding, put]


def _needs_reseat(state: State, job: JobState, wall_us: int) -> bool:
    """Whether the clock was set back behind the job's cursor while the job was suspended."""
    return job.epoch != state.epoch and job.cursor_wall_us > wall_us


def _due_ticks_record(state: State, rules: DueTicks, job: JobState, wall_us: int) -> Skip:
    """Return the record of the due ticks. If the schedule is what fails, only the first of them is known."""
    tick = job.next_wall_us
    with suppress(Exception):  # the error that has suspended the job, which is already logged and reported
        quiet = quiet_of_job(state, job.job, tick)
        is_suppressed = quiet is not None and not 0 < rules.next_tick(job, quiet.until_wall_us - 1) <= wall_us
        return rules.skip(job, wall_us, quiet.reason if quiet and is_suppressed else WAS_SUSPENDED)
    return Skip(
        uid=job.uid,
        revision=job.revision,
        epoch=job.epoch,
        from_wall_us=tick,
        to_wall_us=tick,
        count=1,
        reason=WAS_SUSPENDED,
        next_wall_us=tick,
    )
