"""Reads the output and the job definition of an execution, and finds out whether a run is complete."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from itertools import islice

from msgspec.structs import replace

from meshcron.domain.commands import JobView
from meshcron.domain.model import Execution, Job
from meshcron.errors import MachineOffline, NoLeader
from meshcron.pacing import paced
from meshcron.service.cluster_views import FAILED
from meshcron.service.forwarder import Forwarder
from meshcron.service.reads.audit import records_before
from meshcron.service.service import Service
from meshcron.service.sources import OutputChunk

DISK_POLL_SECONDS = 0.02
"""The polling interval while waiting for the disk. A write takes milliseconds."""

EDITS_MAX = 1000
"""How many edits of a job are undone to find an earlier definition."""

SEARCHED_RECORDS_MAX = 200
"""How many audit records `searched_definition` reads. That takes about a millisecond, for each job of a group."""


async def definition_of(service: Service, view: JobView, revision: int) -> Job | None:
    """A job as it was at an earlier revision; None if that cannot be known."""
    async for at, job in paced(definitions(service, view, EDITS_MAX)):
        if at <= revision:
            return job if at == revision else None
    return None


def definitions(service: Service, view: JobView, most: int) -> Iterator[tuple[int, Job]]:
    """Yields the revisions of a job with their definitions, newest first, as far as they can be known.

    Old revisions are not stored. This undoes the edits in the audit log, one by one. Each record names the revision
    that it replaced, so a missing record cannot go unnoticed. Only edits are undone, not renames or automatic pauses.
    """
    job, at = view.job, view.revision
    for _ in range(most + 1):
        yield at, job
        record = next(iter(service.tables.audit(at + 1, 1)), None)
        if not record or record.index != at:
            return
        if view.uid in record.revised:
            at = record.revised[view.uid]
            continue
        if not (record.replaced and record.old and record.new):
            return
        job, at = with_edit(job, record.new, record.old), record.replaced


def searched_definition(service: Service, view: JobView, revision: int) -> Job | None:
    """A job at an earlier revision, by undoing all its recorded edits since; None if one may have been evicted.

    An unchanged save makes a revision without a record, at which `definitions` ends. This reads the records of all jobs
    instead, and cannot notice an edit that was never recorded, so it is only good enough for a warning.
    """
    if service.tables.applied_index() < view.revision:
        return None
    job, name = view.job, view.job.name
    for record in islice(records_before(service, view.revision + 1), SEARCHED_RECORDS_MAX):
        if record.index <= revision:  # no edit is evicted before an older record
            return job
        if (record.note.action, record.note.name) == ("job.rename", name):
            name = record.note.detail.removeprefix("from ")
        elif (record.note.action, record.note.name) == ("job.change", name):
            if not (record.old and record.new):
                return None
            job = with_edit(job, record.new, record.old)
    return None


def with_edit(job: Job, before: Job, after: Job) -> Job:
    """A job with those values of `after` that differ from `before`."""
    changed = (name for name in job.__struct_fields__ if getattr(before, name) != getattr(after, name))
    return replace(job, **{name: getattr(after, name) for name in changed})


async def read_output(
    service: Service, forwarder: Forwarder | None, execution: Execution, offset: int, most: int
) -> OutputChunk:
    """Reads a chunk of output from the machine that has it. Raises NoLeader if that machine is unreachable."""
    if forwarder is None or forwarder.ran_here(execution):
        return service.output(execution, offset, most)
    try:
        return await forwarder.output(execution, offset, most)
    except NoLeader:
        member = next(
            (member for member in service.cluster.member_views() if member.node_id == execution.node_id), None
        )
        if member is None or member.status != FAILED:
            raise
        why = f"{member.name} is {'asleep' if member.is_asleep else 'offline'}, and the output of this run is there"
        wake = f', or wake it with "meshcron wake {member.name}"' if member.is_asleep else ""
        raise MachineOffline(why, f"try again when it is back{wake}") from None


async def is_over(
    service: Service,
    run_id: str,
    seconds: float,
    monotonic: Callable[[], float],
    pause: Callable[[float], Awaitable[bool]],
) -> bool:
    """Whether a run has ended and all its executions are on disk. Waits up to `seconds` for the disk.

    Memory may be one write ahead of the disk. Without the wait, the caller could miss an attempt. `pause` sleeps, and
    returns True if the caller has disconnected.
    """
    if service.run_goes_on(run_id):
        return False
    index, deadline = service.index(), monotonic() + seconds
    while service.tables.applied_index() < index:
        if monotonic() >= deadline or await pause(DISK_POLL_SECONDS):
            return False
    return not service.run_goes_on(run_id)  # a follower may have learned of the run in the meantime
