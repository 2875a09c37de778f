"""Replaces one revision of a job's definition with the next."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state.job_state import JobState, job_row
from meshcron.domain.model import Job, runs_anywhere
from meshcron.formats.rows import Drop


def retire(context: EntryContext, state: JobState, successor: Job) -> None:
    """Remove a job's current revision. It stays stored for as long as open executions need it."""
    if runs_anywhere(state.job) and runs_anywhere(successor):
        _keep_choice_of_machines(context, state)
    if (state.uid, state.revision) in context.state.open_of:
        context.state.revisions[state.uid, state.revision] = state.job
        context.rows.append(job_row(state, current=False))
    else:
        context.rows.append(Drop("jobs", ((state.uid, state.revision),)))
    context.state.remove_job(state.uid)


def _keep_choice_of_machines(context: EntryContext, state: JobState) -> None:
    """Hand the waiting executions to the next revision, so that those that could move to another machine still can."""
    for run in list(context.state.waiting_for(state.uid)):
        if run.revision == state.revision and run.trigger != "reboot":  # it belongs to the machine that has booted
            context.add_pending(replace(run, revision=context.index))


def revise(context: EntryContext, state: JobState, job: Job) -> None:
    """Give a job a definition that has the same command and the same ticks. `state` is updated in place.

    The new revision invalidates the edits and scheduling decisions that were based on the old definition.
    """
    context.applied.revised.setdefault(state.uid, state.revision)
    retire(context, state, job)
    state.job, state.revision = job, context.index
    context.state.add_job(state)
    context.rows.append(job_row(state))
    context.applied.touched.add(state.uid)
    if job.standalone:
        context.applied.redefined.add(state.uid)


def drop_unused_revision(context: EntryContext, state: JobState, revision: int) -> None:
    """Delete an earlier revision of a job, unless an open execution still needs it."""
    key = state.uid, revision
    if revision != state.revision and key in context.state.revisions and key not in context.state.open_of:
        del context.state.revisions[key]
        context.rows.append(Drop("jobs", (key,)))
