"""Job dependencies: triggers child jobs when the runs of their parent jobs finish."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.revisions import revise
from meshcron.core.catalog.state.pending import progress_key
from meshcron.core.catalog.state.state import JobState, json_text
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.reasons import Reason, reason_of
from meshcron.formats.protocol import Change
from meshcron.formats.rows import ExecutionRow, PendingRow


class Progress(Struct, kw_only=True):
    """The outcome of a run so far. It is kept for a job with conditions, whose run may end without a last result, and
    for the parent of a job with `on_parent`."""

    uid: int
    active_us: int = 0
    """The cluster time at which a machine last started or finished; 0 = none has."""
    last: Execution | None = None
    """The last execution that finished and was not skipped."""
    has_failed: bool = False
    node_ids: list[str] = []
    """The machines on which it ran, if a child job needs them."""


_progress = msgspec.json.Decoder(Progress)


class Children:
    """Creates pending runs for child jobs when a run of their parent finishes."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state
        self._changed: dict[str, Progress] = {}
        """The progress of the runs that the current entry has changed, by run id."""

    def run_ended(self, state: JobState, final: Execution, cluster_us: int) -> None:
        """Handle a finished execution. If its run has no other open execution or pending retry, trigger the child
        jobs."""
        failed = final.run_failed or final.status is not Status.SUCCESS
        follows = any(child.job.on_parent for child in self._children(state))
        if follows or state.job.has_conditions or progress_key(final.run_id) in self._state.owed:
            progress = self._progress(final)
            progress.active_us = cluster_us
            progress.has_failed |= failed and not final.is_check  # like an offline machine, it has not run
            if final.status is not Status.SKIPPED:
                progress.last = replace(final, env=None, output_tail="")
                progress.node_ids += [final.node_id] if follows else []
            return
        if self._state.run_open.get(final.run_id):
            if failed:
                self._mark_run_failed(final.run_id)
            return
        if final.status is not Status.SKIPPED and not self._state.is_open(final.run_id):
            self._trigger_children(state, Progress(uid=state.uid, active_us=cluster_us, last=final, has_failed=failed))

    def turn_began(self, execution: Execution) -> None:
        """Note that a machine of a rollout has started."""
        self._progress(execution).active_us = execution.due_cluster_us

    def applied(self) -> None:
        """After an entry, store the progress of the runs that go on, and trigger the children of those that ended."""
        fold, state = self._fold, self._state
        for one in fold.ended:
            is_gap = one.job.job.is_rollout and one.final.status is not Status.SUCCESS and not one.is_late
            if is_gap and reason_of(one.final.reason) is not Reason.PAUSED:
                self._progress(one.final).has_failed = True
        for run_id in sorted(fold.given_up):
            if run_id not in self._changed and not state.is_open(run_id) and (stored := self._stored(run_id)):
                self._changed[run_id] = stored
        changed, self._changed = self._changed, {}
        for run_id, progress in changed.items():
            key, job = progress_key(run_id), state.jobs.get(progress.uid)
            if job and state.is_open(run_id):
                text = json_text(progress)
                fold.add_pending(PendingRow(key, job.uid, "progress", run_id, 0, "", 0, progress.active_us, "", text))
                continue
            if key in state.owed:
                fold.drop_pending(key)
            if job and progress.last:
                self._trigger_children(job, progress)

    def _stored(self, run_id: str) -> Progress | None:
        row = self._state.owed.get(progress_key(run_id))
        return _progress.decode(row.env) if row else None

    def _progress(self, execution: Execution) -> Progress:
        """Return the progress of an execution's run, to be changed."""
        if execution.run_id not in self._changed:
            self._changed[execution.run_id] = self._stored(execution.run_id) or Progress(uid=execution.uid)
        return self._changed[execution.run_id]

    def _children(self, state: JobState) -> list[JobState]:
        return [self._state.jobs[uid] for uid in sorted(self._state.children.get(state.job.name, ()))]

    def _trigger_children(self, state: JobState, run: Progress) -> None:
        for child in self._children(state):
            if not child.job.disabled and child.job.when in ("always", "failure" if run.has_failed else "success"):
                self._trigger_child(child, state.job, run)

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

    def _trigger_child(self, child: JobState, parent: Job, run: Progress) -> None:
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
        final, failed = run.last, run.has_failed
        assert final is not None
        node_ids = " ".join(dict.fromkeys(run.node_ids or [final.node_id])) if child.job.on_parent else ""
        digest = hashlib.sha256(f"{final.run_id}|{self._fold.index}".encode()).hexdigest()[:16]
        run_id, at = f"{child.uid}-{'p' if node_ids else 'c'}{digest}", final.finished_wall_us
        env = (
            json.dumps(_parent_env(parent, final, failed=failed))
            if self._state.protocol >= Change.PARENT_VARIABLES
            else ""
        )
        self._fold.rows += self._state.wakes.inherit(final.run_id, run_id)
        self._fold.add_pending(
            PendingRow(f"child|{run_id}", child.uid, "child", run_id, 1, "parent", at, run.active_us, node_ids, env)
        )


def rename_parent(fold: Fold, old: str, new: str) -> None:
    """Make the children of a renamed job follow it. A child that waits for its other parents keeps its progress."""

    def renamed(names: Iterable[str]) -> list[str]:
        return list(dict.fromkeys(new if name == old else name for name in names))

    for uid in sorted(fold.state.children.get(old, ())):
        child = fold.state.jobs[uid]
        revise(fold, child, replace(child.job, parent_jobs=tuple(renamed(child.job.parent_jobs))))
        if row := fold.state.owed.get(f"join|{uid}"):
            fold.add_pending(replace(row, env=json.dumps(sorted(renamed(json.loads(row.env))))))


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
