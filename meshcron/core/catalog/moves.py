"""Decides whether an execution that has not started may move to another machine."""

from __future__ import annotations

from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Execution
from meshcron.domain.reasons import Reason, reason_of


def may_leave_machine(state: State, execution: Execution) -> bool:
    """Whether an execution's run is still wanted: it has no stop request, or only one for a pause of its machine."""
    if not execution.stop:
        return True
    # The reason for the pause of a tag begins with that tag: `role=web is paused`.
    is_machine_paused = reason_of(execution.reason) is Reason.PAUSED and "=" in execution.reason.partition(" ")[0]
    if execution.stop == "kill" or not is_machine_paused:
        return False
    # Disabling, deleting and moving a job all keep the reason of an earlier stop request.
    job, progress = state.jobs.get(execution.uid), state.progress.get(execution.run_id)
    return job is not None and not job.job.disabled and not (progress and progress.is_outdated)
