"""Job dependencies: triggers child jobs when the runs of their parent jobs finish."""

from __future__ import annotations

import hashlib
import json

from msgspec.structs import replace

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.model import Execution, Job, Status
from meshcron.formats.rows import ExecutionRow, PendingRow

PARENT_ENV_SINCE = 3
"""The first protocol version that passes the MESHCRON_PARENT* variables to child jobs."""


class Children:
    """Creates pending runs for child jobs when a run of their parent finishes."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state

    def run_ended(self, state: JobState, final: Execution, cluster_us: int) -> None:
        """Handle a finished execution. If its run has no other open execution or pending retry, trigger the child
        jobs."""
        failed = final.run_failed or final.status is not Status.SUCCESS
        if self._state.run_open.get(final.run_id):
            if failed:
                self._mark_run_failed(final.run_id)
            return
        if final.status is Status.SKIPPED or self._state.retrying_runs.get(final.run_id):
            return
        for uid in sorted(self._state.children.get(state.job.name, ())):
            child = self._state.jobs[uid]
            if not child.job.disabled and child.job.when in ("always", "failure" if failed else "success"):
                self._trigger_child(child, state.job, final, cluster_us, failed=failed)

    def _mark_run_failed(self, run_id: str) -> None:
        """Set `run_failed` on the unfinished executions of a run, so that the last one knows that the run has failed.

        This is done only once per log entry. An entry that finishes executions never creates any, so none is missed.
        """
        if run_id in self._fold.marked_failed:
            return
        self._fold.marked_failed.add(run_id)
        for id_ in sorted(self._state.run_open[run_id]):
            execution = self._state.open[id_]
            if not execution.run_failed:
                marked = replace(execution, run_failed=True)
                self._state.add_open(marked)
                self._fold.rows.append(ExecutionRow(marked))

    def _trigger_child(self, child: JobState, parent: Job, final: Execution, cluster_us: int, *, failed: bool) -> None:
        """Create a pending run of a child job. With several parents, each must have finished since the child last
        started."""
        join_key = f"join|{child.uid}"
        done = set(json.loads(self._state.owed[join_key].env)) if join_key in self._state.owed else set()
        done = {*done, parent.name} & set(child.job.parent_jobs)
        if len(done) < len(set(child.job.parent_jobs)):
            self._fold.add_pending(
                PendingRow(join_key, child.uid, "join", "", 0, "", 0, 0, "", json.dumps(sorted(done)))
            )
            return
        if join_key in self._state.owed:
            self._fold.drop_pending(join_key)
        digest = hashlib.sha256(f"{final.run_id}|{self._fold.index}".encode()).hexdigest()[:16]
        run_id, at = f"{child.uid}-c{digest}", final.finished_wall_us
        env = json.dumps(_parent_env(parent, final, failed=failed)) if self._state.protocol >= PARENT_ENV_SINCE else ""
        self._fold.add_pending(
            PendingRow(f"child|{run_id}", child.uid, "child", run_id, 1, "parent", at, cluster_us, "", env)
        )


def _parent_env(parent: Job, final: Execution, *, failed: bool) -> dict[str, str]:
    """Return the environment variables that describe the parent's run to a child job.

    `final` is the parent's last execution to finish. If `final` succeeded but the run failed on another machine, the
    exit code is left empty, because the failing code is no longer known.
    """
    elsewhere = failed and final.status is Status.SUCCESS
    code = "" if elsewhere or final.exit_code is None else str(final.exit_code)
    return {
        "MESHCRON_PARENT": parent.name,
        "MESHCRON_PARENT_STATUS": (Status.FAILED if elsewhere else final.status).value,
        "MESHCRON_PARENT_EXIT_CODE": code,
        "MESHCRON_PARENT_RUN": final.run_id,
    }
