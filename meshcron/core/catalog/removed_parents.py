"""Lets a child start when an edit removes the parent that it was waiting for.

Only an arrival can start a child, because it has the variables of the child's run. So the last arrivals that have
started nothing are kept, and such an edit queues one of them again.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state.job_state import JobState
from meshcron.domain.model import Job
from meshcron.formats.pending import Arrival, Join

UNUSED_ARRIVALS_MAX = 10
"""How many are kept, because their row must fit into a message. One whose parent remains is enough."""


def with_unused_arrival(join: Join, arrival: Arrival) -> Join:
    """Return the join after the decision about an arrival, with the arrivals whose runs can still start the child."""
    unused = {run.identity for run in join.runs or () if not (run.is_used or run.is_backfill)}
    by_run = {kept.parent_run.identity: kept for kept in (*(join.unused_arrivals or ()), arrival)}
    arrivals = tuple(kept for identity, kept in by_run.items() if identity in unused)
    return replace(join, unused_arrivals=arrivals[-UNUSED_ARRIVALS_MAX:] or UNSET)


def note_removed_parents(context: EntryContext, old: Job, child: JobState, wall_us: int) -> None:
    """If an edit at `wall_us` has removed a parent, make the leader decide again whether the child starts."""
    state, job = context.state, child.job
    join = state.joins.get(child.uid)
    if join is None or set(old.parent_jobs) <= set(job.parent_jobs):
        return
    if job.when != old.when or job.on_parent:  # the arrivals have another outcome, or lack their machines
        return
    parents = {parent.uid for parent in map(state.named, job.parent_jobs) if parent}
    arrivals = [arrival for arrival in join.unused_arrivals or () if arrival.parent_run.parent in parents]
    if arrivals:
        latest = max(arrivals, key=lambda arrival: arrival.parent_run.time_us)
        run = replace(latest.run, scheduled_wall_us=wall_us, due_cluster_us=wall_us - state.clock.offset_us)
        again = Arrival(latest.parent_run, run, age_us=0, is_after_edit=True)
        context.add_pending(replace(join, arrivals=(*(join.arrivals or ()), again)))
