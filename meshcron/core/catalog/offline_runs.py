"""Keeps runs pending for offline machines, until the machine is back or the job's `start_deadline` has passed.

Such a run is stored as a PendingRow. Users see it as an execution that has not started, with a reason. It does not
count as an unfinished execution, so it blocks no other machine, child job or later run. Since protocol 3.
"""

from __future__ import annotations

import json

from msgspec.structs import replace

from meshcron.core.catalog.fold import Fold, waiting_execution
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.model import SECOND_US, Execution, Job, Status, Trigger, execution_id, lowest_count
from meshcron.formats.entries import Intent
from meshcron.formats.messages import AGENT_WAS_AWAY, ORDER_TOO_LATE, ResultItem
from meshcron.formats.rows import ExecutionRow, PendingRow
from meshcron.text.durations import spaced

SINCE = 3
"""The first protocol version in which runs wait for offline machines. Earlier versions skip them immediately."""

STEP_SINCE = 4
"""The first protocol version in which a waiting run is not delayed by a backward step of the clock."""

AHEAD_MAX_US = 10 * SECOND_US
"""A run whose scheduled time is further after its due time than this was scheduled before a clock step."""

WAITING_MAX = 50_000
"""The maximum number of waiting runs in the cluster: fifty jobs on each of a thousand machines. A row takes about 500
bytes."""

TICKS_MAX = 100
"""The maximum number of runs of one job that wait for one machine, with `catch_up: all`."""

CATCH_UP_TRIGGERS: frozenset[Trigger] = frozenset({"schedule", "catch_up", "parent"})
"""The triggers whose runs are caught up when a machine returns. Manual runs are excluded: the user sees that the
machine is offline, and would not expect a run hours later. Retries are excluded because their run has already
failed."""

REPLACED = "agent down: a later run makes up for it"
TOO_MANY = f"agent down, and {WAITING_MAX:,} runs wait for machines already"
TOO_MANY_TICKS = f"agent down, and {TICKS_MAX} later runs wait for it"


def may_move(state: JobState, row: PendingRow) -> bool:
    """Whether a run that waits for an offline machine may start on another matching machine instead.

    The job must run on only one machine, and must not have been edited while the run waited. Before an edit the job may
    have targeted more machines, and one of them may have done this run already.
    """
    return lowest_count(state.job.tags) == 1 and json.loads(row.env)[3] == state.revision


def too_late(job: Job) -> str:
    """Return the skip reason for a run whose machine was offline for longer than the job's `start_deadline`."""
    return f"agent down for longer than start_deadline ({spaced(job.start_deadline_us)})"


class OfflineRunStore:
    """Creates and resolves the pending runs that wait for an offline machine."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state

    def waits(self, state: JobState, trigger: Trigger) -> bool:
        """Whether a run of this job and trigger waits for an offline machine, instead of being skipped."""
        return self._state.protocol >= SINCE and trigger in CATCH_UP_TRIGGERS and state.job.catch_up != "skip"

    def wait(self, state: JobState, item: Intent, run_id: str, number: int) -> None:
        """Create a pending run for the offline member with this member number."""
        member = self._state.members[number]
        trigger: Trigger = "catch_up" if item.trigger == "schedule" else item.trigger
        execution = Execution(
            id=execution_id(self._state.cluster, run_id, member.node_id, item.attempt),
            uid=item.uid,
            run_id=run_id,
            index=self._fold.execution_number(),
            revision=item.revision,
            attempt=item.attempt,
            trigger=trigger,
            scheduled_wall_us=item.tick_wall_us,
            due_cluster_us=self._counts_from(trigger, item.tick_wall_us, item.due_cluster_us),
            start_by_cluster_us=0,
            node_id=member.node_id,
            agent=member.name,
            env=item.env,
        )
        self._add_pending(state, execution)

    def _counts_from(self, trigger: Trigger, scheduled_wall_us: int, due_cluster_us: int) -> int:
        """Return the cluster time from which `start_deadline` is measured.

        This is the run's scheduled time or, for a child job, the time at which the run became due. The due time is also
        used if the clock has stepped back since the tick, because the run would wait until its time came again.
        """
        scheduled_us = scheduled_wall_us - self._state.clock[2]
        stepped_back = self._state.protocol >= STEP_SINCE and scheduled_us > due_cluster_us + AHEAD_MAX_US
        return due_cluster_us if trigger == "parent" or stepped_back else scheduled_us

    def _add_pending(self, state: JobState, execution: Execution) -> None:
        """Store an execution as waiting for its offline machine.

        It is skipped instead if a newer waiting run replaces it, or if WAITING_MAX runs are already waiting.
        """
        since_us = self.replace_older(
            state, execution.node_id, execution.scheduled_wall_us, down_until_us=execution.due_cluster_us
        )
        row = PendingRow(
            f"away|{execution.id}",
            execution.uid,
            "away",
            execution.run_id,
            execution.attempt,
            execution.trigger,
            execution.scheduled_wall_us,
            execution.due_cluster_us,
            execution.node_id,
            json.dumps([execution.index, execution.env, since_us or execution.due_cluster_us, execution.revision]),
        )
        if state.job.catch_up == "latest" and self._waiting(state, execution.node_id):
            self._fold.record_pending(state, row, REPLACED)  # the remaining pending runs are all newer
        elif self._state.offline_count >= WAITING_MAX:
            self._fold.record_pending(state, row, TOO_MANY)
        else:
            self._fold.add_pending(row)
            self._fold.rows.append(ExecutionRow(waiting_execution(self._state, row)))

    def replace_older(self, state: JobState, node_id: str, scheduled_wall_us: int, *, down_until_us: int = 0) -> int:
        """Skip the older runs of a job that wait for a machine, keeping as many as the job's `catch_up` allows.

        Call this when a newer run is scheduled. If the machine is still offline, pass that run's due time as
        `down_until_us`. Returns the cluster time since which the machine has been missing runs, or 0 to count from now.

        Each time the machine has been missing runs for a whole `start_deadline`, one run is recorded as too late and
        not as replaced. Otherwise a frequent job would always be replaced first, and never trigger a notification.
        """
        older = [row for row in self._waiting(state, node_id) if row.scheduled_wall_us < scheduled_wall_us]
        keep, reason = (TICKS_MAX - 1, TOO_MANY_TICKS) if state.job.catch_up == "all" else (0, REPLACED)
        since_us = 0
        for row in older[: max(0, len(older) - keep)]:
            since_us = json.loads(row.env)[2]
            is_too_late = down_until_us - since_us >= state.job.start_deadline_us
            self._fold.drop_pending(row.key)
            self._fold.record_pending(state, row, too_late(state.job) if is_too_late else reason)
            since_us = 0 if is_too_late else since_us
        return since_us

    def _waiting(self, state: JobState, node_id: str) -> list[PendingRow]:
        """Return a job's runs that wait for a machine, oldest first.

        If the job runs on only one machine, the runs waiting for any machine are included, because they can move.
        """
        by_node = self._state.away
        if not by_node:
            return []
        nodes = list(by_node) if lowest_count(state.job.tags) == 1 else [node_id]
        keys = [key for one in nodes for key in by_node.get(one, {}).get(state.uid, ())]
        return sorted((self._state.owed[key] for key in keys), key=lambda row: (row.scheduled_wall_us, row.key))

    def decided(self, state: JobState, item: Intent, row: PendingRow) -> None:
        """Apply the leader's decision about a run that waited for an offline machine: launch it, or skip it with a
        reason."""
        member = self._state.members.get(item.targets[0]) if item.targets else None
        if member is None:
            self._fold.record_pending(state, row, item.reason)
            return
        execution = replace(
            waiting_execution(self._state, row),
            revision=item.revision,
            due_cluster_us=item.due_cluster_us,
            start_by_cluster_us=item.start_by_cluster_us,
            node_id=member.node_id,
            agent=member.name,
            reason="",
        )
        self._state.add_open(execution)
        self._fold.rows.append(ExecutionRow(execution))
        self._fold.applied.opened.append(execution)
        self._fold.rows += self._state.locks.take(state.uid, state.job, execution.run_id)

    def record(self, state: JobState, final: Execution, item: ResultItem, cluster_us: int) -> Execution | None:
        """Store the record of a finished execution, and return the execution as stored.

        If the execution never started because its machine was offline, it gets another attempt that waits for the
        machine, and None is returned. If it is too late for another attempt, or a newer run replaces it, the stored
        reason says so.
        """
        why, due_us = "", self._counts_from(final.trigger, final.scheduled_wall_us, final.due_cluster_us)
        never_started = final.status is Status.SKIPPED and item.reason in (AGENT_WAS_AWAY, ORDER_TOO_LATE)
        waits = never_started and not final.stop and not state.job.disabled and self.waits(state, final.trigger)
        if waits and cluster_us >= due_us + state.job.start_deadline_us:
            why = too_late(state.job)
        elif waits and state.job.catch_up == "latest" and state.cursor_wall_us > final.scheduled_wall_us:
            why = REPLACED
        if why:
            final = replace(final, reason=final.reason.replace(item.reason, why, 1))
        self._fold.rows.append(ExecutionRow(final))
        if waits and not why:
            self._add_pending(state, self._next_attempt(final, due_us))
            return None
        return final

    def _next_attempt(self, final: Execution, due_us: int) -> Execution:
        attempt = final.attempt + 1
        return replace(
            final,
            id=self._fold.next_id(final.run_id, final.node_id, attempt, final.id),
            index=self._fold.execution_number(),
            attempt=attempt,
            trigger="catch_up" if final.trigger == "schedule" else final.trigger,
            due_cluster_us=due_us,
        )
