"""Applies the results of executions: updates their records and their jobs' counters, and triggers follow-up runs."""

from __future__ import annotations

import json

import msgspec
from msgspec.structs import replace

from meshcron.core.catalog.children import Children
from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.jobs import Jobs
from meshcron.core.catalog.state.state import JobState
from meshcron.core.catalog.waiting.checks import Checks
from meshcron.core.catalog.waiting.store import WaitingStore
from meshcron.domain.model import SECOND_US, STATUS_CHANGES, Execution, Job, Status
from meshcron.domain.pauses import is_muted
from meshcron.domain.reasons import WAS_LOST, Reason, reason_of
from meshcron.formats import entries
from meshcron.formats.messages import ResultItem
from meshcron.formats.protocol import Change
from meshcron.formats.rows import Drop, ExecutionRow, PendingRow


class Outcomes:
    """Applies the log entries that report started, finished and lost executions."""

    def __init__(self, fold: Fold, jobs: Jobs, late: LostExecutions, children: Children, away: WaitingStore) -> None:
        self._fold = fold
        self._away = away
        self._jobs = jobs
        self._late = late
        self._retries = Retries(fold)
        self._checks = Checks(fold, away)
        self._children = children
        self._state = fold.state

    def started(self, entry: entries.Started) -> object:
        for item in entry.items:
            execution = self._state.open.get(item.execution_id)
            if execution and not execution.is_check and (execution.status, Status.RUNNING) in STATUS_CHANGES:
                running = replace(execution, status=Status.RUNNING, reason="", started_wall_us=item.started_wall_us)
                self._state.add_open(running)
                self._fold.rows.append(ExecutionRow(running))
        return None

    def results(self, entry: entries.Results) -> object:
        """Record the results of open executions, and late results of lost ones. Unknown executions are ignored."""
        states: dict[int, JobState] = {}
        for move in entry.moves:
            self._move(move)
        for reported in entry.items:
            execution = self._state.open.get(reported.execution_id)
            item = self._checks.intercept(execution, reported, entry.cluster_us) if execution else reported
            if item is None:
                assert execution is not None
                self._drop_unnamed_revision(self._state.jobs[execution.uid], execution.revision)
                continue
            final = finished(execution, item) if execution is not None else None
            if execution is None or final is None:
                self._late.came(item, states, entry.cluster_us)
                continue
            self._state.remove_open(execution)
            self._fold.applied.closed.append(final)
            self._fold.applied.touched.add(final.uid)
            if hidden := self._state.hidden.get(final.uid):
                self._fold.rows.append(Drop("executions", (final.id,)))
                if not hidden.open_ids:
                    self._jobs.forget(hidden)
                continue
            state = self._state.jobs[final.uid]
            states[state.uid] = state
            ended = self._away.record(state, final, item, entry.cluster_us)
            self._drop_unnamed_revision(state, final.revision)
            again = self._retries.decide(state, final, entry.cluster_us)
            protocol = self._state.protocol
            if final.status is Status.LOST and not (final.is_ping and protocol >= Change.NO_LATE_PINGS):
                self._late.expect(final, counted=not again)
            if protocol >= Change.MUTED_MONITORS and is_muted(state.job, final.finished_wall_us):
                self._fold.count(state, final)
            elif not again:
                if ended is not None:
                    self._fold.ends(state, ended)
                self._fold.count(state, final)
                self._children.run_ended(state, final, entry.cluster_us)
            state.recorded += 1
        self._fold.rows += [state.state_row() for state in states.values()]
        for state in states.values():
            self._end_ephemeral(state)
        return None

    def _move(self, move: entries.Move) -> None:
        """Replace an execution that was handed back. It never started, so it leaves no record and uses no attempt."""
        old = self._state.open.get(move.execution_id)
        if old is None or old.stop or old.status is not Status.ARMED:
            return
        member = self._state.member_of(move.node_id) or self._state.member_of(old.node_id)
        if member is None:
            return
        id_ = self._fold.next_id(old.run_id, member.node_id, old.attempt, old.id)
        new = replace(old, id=id_, node_id=member.node_id, agent=member.name)
        self._state.remove_open(old)
        self._state.add_open(new)
        self._fold.rows += [Drop("executions", (old.id,)), ExecutionRow(new)]
        self._fold.applied.moved.append(old)
        self._fold.applied.opened.append(new)
        self._fold.applied.touched.add(new.uid)

    def _end_ephemeral(self, state: JobState) -> None:
        """Delete an ephemeral job after it has succeeded, provided that it has no unfinished run and no child jobs."""
        job = state.job
        done = job.ephemeral and state.last_status == Status.SUCCESS.value and not self._state.is_busy(state)
        if done and not self._state.children.get(job.name):
            self._jobs.delete(entries.JobDelete(state.uid, state.revision))

    def _drop_unnamed_revision(self, state: JobState, revision: int) -> None:
        if revision == state.revision or (state.uid, revision) not in self._state.revisions:
            return
        if (state.uid, revision) not in self._state.open_of:
            del self._state.revisions[state.uid, revision]
            self._fold.rows.append(Drop("jobs", ((state.uid, revision),)))


LATE_MAX = 1000
"""The maximum number of lost executions that can still receive a late result. Older ones stay `lost`."""

_execution_encoder = msgspec.json.Encoder()
_execution_decoder = msgspec.json.Decoder(Execution)


class LostExecutions:
    """Tracks up to LATE_MAX lost executions, and corrects their records if their real results arrive later."""

    def __init__(self, fold: Fold, children: Children, away: WaitingStore) -> None:
        self._fold = fold
        self._away = away
        self._children = children
        self._state = fold.state

    def expect(self, lost: Execution, *, counted: bool) -> None:
        """Track a lost execution, so that its record can be corrected if its agent returns with the result.

        `counted` says whether the loss was added to the job's error count. The tracking row stores this flag in its
        `attempt` field.
        """
        if len(self._state.late) >= LATE_MAX:
            self._fold.drop_pending(self._state.late[0][1])
        text = _execution_encoder.encode(lost).decode()
        at = lost.scheduled_wall_us
        self._fold.add_pending(
            PendingRow(f"late|{lost.id}", lost.uid, "late", lost.run_id, int(counted), "", at, 0, lost.node_id, text)
        )

    def came(self, item: ResultItem, states: dict[int, JobState], cluster_us: int) -> None:
        """Correct the record of a lost execution when its real result arrives late.

        A late failure starts no retry, because retrying was already decided when the execution was lost. A late success
        cancels a pending rerun.
        """
        row = self._state.owed.get(f"late|{item.execution_id}")
        lost = _execution_decoder.decode(row.env) if row is not None else None
        reported = finished(lost, item) if lost is not None else None
        if row is not None and lost is not None and reported is None:
            self._explain(row, lost, item)
        if row is None or lost is None or reported is None:
            return
        self._fold.drop_pending(row.key)
        state = self._state.jobs.get(row.uid)
        if state is None:
            return
        final = replace(reported, reason="; ".join(part for part in (reported.reason, WAS_LOST + lost.reason) if part))
        if row.attempt:
            self._away.record(state, final, item, cluster_us)
        else:  # another attempt has already followed
            self._fold.rows.append(ExecutionRow(final))
        rerun = self._state.owed.get(f"retry|{lost.id}")
        if rerun is not None and final.status is Status.SUCCESS:
            self._fold.drop_pending(rerun.key)
            self._fold.applied.touched.add(state.uid)
            self._fold.ends(state, final, is_late=True)
            self._count_late(state, final)
            self._children.run_ended(state, final, cluster_us)
        elif row.attempt:
            state.error_count = max(0, state.error_count - 1)
            self._fold.ends(state, final, is_late=True)
            self._count_late(state, final)
        states[state.uid] = state

    def _explain(self, row: PendingRow, lost: Execution, item: ResultItem) -> None:
        """Update the reason of a lost execution if its machine reports that a restart ended it. The status stays
        `lost`."""
        if self._state.protocol < Change.RESTART_REASONS or reason_of(item.reason) is not Reason.MACHINE_RESTARTED:
            return
        self._fold.drop_pending(row.key)
        if state := self._state.jobs.get(row.uid):
            self._fold.rows.append(ExecutionRow(replace(lost, reason=f"{item.reason}; {WAS_LOST}{lost.reason}")))
            self._fold.applied.touched.add(state.uid)

    def _count_late(self, state: JobState, final: Execution) -> None:
        """Count a late result, without letting it override the status and timestamps of a run that finished more
        recently."""
        shown, success_us, error_us = state.last_status, state.last_success_wall_us, state.last_error_wall_us
        self._fold.count(state, final)
        if max(success_us, error_us) > (final.finished_wall_us or final.scheduled_wall_us):
            state.last_status = shown
        state.last_success_wall_us = max(state.last_success_wall_us, success_us)
        state.last_error_wall_us = max(state.last_error_wall_us, error_us)


def finished(execution: Execution, item: ResultItem) -> Execution | None:
    """Return the execution updated with its final result, or None if STATUS_CHANGES forbids the transition."""
    status = {
        "ended": Status.SUCCESS if item.success else Status.FAILED,
        "timeout": Status.TIMEOUT,
        "killed": Status.KILLED,
        "failed": Status.FAILED,
        "lost": Status.LOST,
        "skipped": Status.SKIPPED,
    }[item.kind]
    if (execution.status, status) not in STATUS_CHANGES:
        return None
    final = replace(
        execution,
        status=status,
        reason=execution.reason if status is Status.SKIPPED and execution.stop and execution.reason else item.reason,
        started_wall_us=item.started_wall_us or execution.started_wall_us,
    )
    if item.ending is None:
        return final
    return replace(
        final,
        finished_wall_us=item.ending.finished_wall_us,
        exit_code=item.ending.exit_code,
        signal=item.ending.signal,
        output_tail=item.ending.output_tail,
        output_bytes=item.ending.output_bytes,
        output_truncated=item.ending.output_truncated,
    )


RERUNS_MAX = 10
"""The maximum number of reruns of one run with `on_lost: rerun`, so that a job that kills its agent does not loop."""

RETRY_DELAY_MAX_US = 30 * 86_400 * SECOND_US
"""The maximum delay before a retry: 30 days."""


class Retries:
    """Decides whether and when an execution is retried, and creates the pending run that the leader then launches."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold

    def decide(self, state: JobState, final: Execution, cluster_us: int) -> bool:
        """Schedule a retry of a finished execution if its job calls for one. Returns True if a retry was scheduled.

        A failed execution is retried up to `retries` times. A lost one is retried if the job has `on_lost: rerun`.
        """
        job = state.job
        failed = final.status in {Status.FAILED, Status.TIMEOUT} and final.attempt <= job.retries
        rerun = final.status is Status.LOST and job.on_lost == "rerun" and final.attempt <= RERUNS_MAX
        if job.disabled or job.reboots or final.stop == "kill" or not (failed or rerun):
            return False
        delay_us = _retry_delay_us(job, final.attempt) if failed else 0
        attempt = final.attempt + 1
        self._fold.add_pending(
            PendingRow(
                f"retry|{final.id}",
                final.uid,
                "retry",
                final.run_id,
                attempt,
                "retry",
                final.scheduled_wall_us,
                cluster_us + delay_us,
                final.node_id,
                json.dumps(final.env) if final.env else "",
            )
        )
        return True


def _retry_delay_us(job: Job, attempt: int) -> int:
    """Return the backoff delay before the attempt after `attempt`, capped at RETRY_DELAY_MAX_US."""
    try:
        return int(min(RETRY_DELAY_MAX_US, job.retry_delay_us * job.retry_backoff ** (attempt - 1)))
    except OverflowError:
        return RETRY_DELAY_MAX_US if job.retry_delay_us else 0
