"""Applies one change to the counters and the health records of the fake cluster, with the catalog's own code."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Member
from meshcron.formats import entries

if TYPE_CHECKING:
    from tests.unit.api.api_fake import FakeCluster

COUNTERS = ("success_count", "error_count", "last_success_wall_us", "last_error_wall_us", "last_status")


@contextmanager
def log_entry(cluster: FakeCluster, name: str, wall_us: int = 0) -> Iterator[tuple[EntryContext, JobState]]:
    """Yield the context of a log entry about a job, and store the job's counters at the end of the block.

    The time of the entry is `wall_us` if that is ahead of the fake's clock, as most executions are. Tests change the
    fake's jobs and members directly, so each entry gets a new state. Only the health records are shared.
    """
    state, view, wall_us = State(), cluster.views[name], max(wall_us, cluster.wall_us)
    state.protocol, state.health = cluster.protocol, cluster.health
    for number, one in enumerate(cluster.member_views(), 1):
        state.members[number] = Member(node_id=one.node_id, name=one.name, number=number)
        state.described[number] = entries.Described(number, dict(one.tags), dict(one.facts))
    counters = {key: getattr(view, key) for key in COUNTERS}
    job = JobState(view.job, view.uid, view.revision, view.created_wall_us, 0, wall_us, 0, **counters)
    state.add_job(job)
    for row in cluster.rows:
        if row.uid == job.uid and not row.status.final:
            state.add_open(row)
    context = EntryContext(state)
    context.begin(cluster.index, entries.Results(wall_us, ()))
    yield context, job
    cluster.views[name] = replace(cluster.views[name], **{key: getattr(job, key) for key in COUNTERS})
