"""Finds the health records by which a job is judged, with what has happened to all jobs or all machines applied."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.health import outcomes
from meshcron.core.catalog.health.outcomes import Moment
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.domain.health import Health


def whole_record(state: State, job: JobState) -> Health:
    """Return the record of a job as a whole. If it has none yet, its counters say what is known."""
    health = state.health.get(job.uid) or Health(
        uid=job.uid,
        success_wall_us=job.last_success_wall_us,
        age_cluster_us=(job.last_success_wall_us or job.created_wall_us) - state.clock.offset_us,
        since_wall_us=job.created_wall_us,
        since_index=job.uid,
    )
    return current(state, health)


def current(state: State, health: Health) -> Health:
    """Return a record without the times from before counting last started again for all jobs."""
    counting = state.health.counting
    if counting is None or health.since_index >= counting.index:
        return health
    now = Moment(counting.index, counting.wall_us, 0)
    return outcomes.counting_from(replace(health, triggers=()), counting.wall_us, now)


def judged_records(state: State, job: JobState) -> list[Health]:
    """Return the records that can become overdue: those of the job's machines, or else that of the whole job."""
    whole = whole_record(state, job)
    if not state.health.has_machines(job.uid):
        return [whole]
    return [
        _with_whole(current(state, health), whole) for health in state.health.by_job[job.uid].values() if health.node_id
    ]


def judged_record(state: State, job: JobState, node_id: str) -> Health | None:
    """Return the record of a machine, or with "" that of the whole job. None if the machine has no record."""
    whole = whole_record(state, job)
    if not node_id:
        return whole
    health = state.health.get(job.uid, node_id)
    return _with_whole(current(state, health), whole) if health else None


def _with_whole(health: Health, whole: Health) -> Health:
    """Return the record of a machine, together with what has happened to the job on all machines at once."""
    has_later_start, has_exclusion = whole.since_wall_us > health.since_wall_us, whole.excluded[1] != 0
    if not (has_later_start or has_exclusion or whole.explained_wall_us):
        return health
    since_us, (first, last) = max(health.since_wall_us, whole.since_wall_us), max(health.excluded, whole.excluded)
    return replace(
        health,
        since_wall_us=since_us,
        since_index=max(health.since_index, whole.since_index),
        explained_wall_us=max(health.explained_wall_us, whole.explained_wall_us),
        excluded=(first, last),
        triggers=tuple(
            trigger_us for trigger_us in health.triggers if trigger_us > since_us and not first <= trigger_us <= last
        ),
    )
