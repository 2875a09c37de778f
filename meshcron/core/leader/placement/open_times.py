"""Refuses a request for a past time while the job already has an unfinished run for that time."""

from __future__ import annotations

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.schedule.job_schedule import without_jitter_us
from meshcron.domain.run_variables import Variables, given, logical_us
from meshcron.errors import Conflict


def check_not_open(
    state: State, intents: IntentBuilder, job: JobState, time_us: int, env: Variables, node_ids: list[str]
) -> None:
    """Raise Conflict if a logical time is open with the same variables, on a machine that the request would use.

    `node_ids` are the machines of the request. If it is empty, the job's tags select them.
    """

    def would_use(node_id: str) -> bool:
        """Either the request or the open run may leave the choice of machines to the job's tags."""
        if not node_id:
            return not node_ids or not all(intents.is_unmatched(job.job, requested_id) for requested_id in node_ids)
        if node_ids:
            return node_id in node_ids
        return not intents.is_unmatched(job.job, node_id) and (job.job.wake or node_id not in intents.failed)

    for run in state.unfinished(job, with_custom=True):
        is_same = logical_us(run) == time_us and given(run.env) == given(env)
        if is_same and any(map(would_use, run.node_id.split() or [""])):
            why = f"a run of {job.job.name!r} for this time is still running or waiting"
            raise Conflict("time", why, f"wait until it has ended, or: meshcron kill {run.run_id}")
    is_next = job.job.jitter and without_jitter_us(job.job, job.created_wall_us, job.next_wall_us) == time_us
    if is_next and not given(env) and would_use(""):
        raise Conflict("time", f"the run of {job.job.name!r} for this time is delayed by its jitter", "wait for it")
