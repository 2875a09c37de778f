"""Stores the executions that wait: for their offline machine, for a condition of their job, or for their turn.

Each is a PendingRow. Users see it as an execution that has not started, with a reason. It does not count as an
unfinished execution, so it blocks no other machine, child job or later run. Only a rollout stays open for it.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.children import Children
from meshcron.core.catalog.fold import Fold, waiting_execution
from meshcron.core.catalog.state.state import JobState, State
from meshcron.domain.model import (
    AWAITS_AGENT,
    CATCH_UP_TRIGGERS,
    CHECK_PREFIX,
    SECOND_US,
    Execution,
    Job,
    Trigger,
    execution_id,
    lowest_count,
)
from meshcron.domain.reasons import GAVE_UP, SUPERSEDED, WAITING_FOR_CHECK, WAITING_FOR_TURN, WAITING_TO_START
from meshcron.formats.entries import Intent
from meshcron.formats.messages import AGENT_WAS_AWAY, ORDER_TOO_LATE, ResultItem
from meshcron.formats.protocol import Change
from meshcron.formats.rows import Drop, ExecutionRow, PendingRow, Waiting
from meshcron.text.durations import spaced

AHEAD_MAX_US = 10 * SECOND_US
"""A run whose scheduled time is further after its due time than this was scheduled before a clock step."""

WAITING_MAX = 50_000
"""The maximum number of waiting runs in the cluster: fifty jobs on each of a thousand machines. A row takes about 500
bytes."""

TICKS_MAX = 100
"""The maximum number of runs of one job that wait for one machine, with `catch_up: all`."""

REPLACED = "agent down: a later run makes up for it"
TOO_MANY = f"agent down, and {WAITING_MAX:,} runs wait for machines already"
TOO_MANY_TICKS = f"agent down, and {TICKS_MAX} later runs wait for it"


def runs_anywhere(job: Job) -> bool:
    """Whether any one of the matching machines may run a job."""
    return lowest_count(job.tags) == 1 and not job.on_parent


def predates_step(state: State, scheduled_wall_us: int, due_cluster_us: int) -> bool:
    """Whether the clock has stepped back since a run was scheduled."""
    return (
        state.protocol >= Change.WAITS_AFTER_STEPS
        and scheduled_wall_us - state.clock[2] > due_cluster_us + AHEAD_MAX_US
    )


def may_move(state: JobState, row: PendingRow) -> bool:
    """Whether a run that waits for an offline machine may start on another matching machine instead.

    The job must run on only one machine, and must not have been edited while the run waited. Before an edit the job may
    have targeted more machines, and one of them may have done this run already. A reboot never moves, because the
    leader decides by the row's machine whether the cluster can spare it.
    """
    is_unchanged = Waiting.of(row).revision == state.revision
    return runs_anywhere(state.job) and not state.job.reboots and row.trigger in CATCH_UP_TRIGGERS and is_unchanged


def never_started(item: ResultItem) -> bool:
    """Whether a result says that an execution did not start because its machine or network was down."""
    return item.kind == "skipped" and item.reason in (AGENT_WAS_AWAY, ORDER_TOO_LATE)


def too_late(job: Job, waiting: str = AWAITS_AGENT) -> str:
    """Return the skip reason at the job's `start_deadline`, for an execution with the reason `waiting`."""
    if waiting == AWAITS_AGENT:
        return f"agent down for longer than start_deadline ({spaced(job.start_deadline_us)})"
    return f"{GAVE_UP}{waiting}: start_deadline is {spaced(job.start_deadline_us)}"


def not_caught_up(waiting: str) -> str:
    """Return the skip reason for a scheduled run that would have to wait, if its job has `catch_up: skip`."""
    return "agent down" if waiting == AWAITS_AGENT else f"{GAVE_UP}{waiting}: catch_up is skip"


def _crowded_out(row: PendingRow, offline: str) -> str:
    """Return the skip reason for an execution that makes room for others. `offline` is the reason if it waited for its
    machine."""
    waiting = Waiting.of(row).reason
    if waiting == AWAITS_AGENT:
        return offline
    return SUPERSEDED + waiting if offline == REPLACED else f"{GAVE_UP}{waiting}: too many runs are waiting"


class WaitingStore:
    """Creates, updates and resolves the waiting executions."""

    def __init__(self, fold: Fold, children: Children) -> None:
        self._fold = fold
        self._children = children
        self._state = fold.state

    def waits(self, state: JobState, trigger: Trigger) -> bool:
        """Whether a run of this job and trigger waits for an offline machine, instead of being skipped."""
        return (
            self._state.protocol >= Change.WAITING_RUNS
            and trigger in CATCH_UP_TRIGGERS
            and state.job.catch_up != "skip"
        )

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
        self.put(state, _row(execution))

    def hold(self, state: JobState, execution: Execution, *, not_before_us: int = 0) -> None:
        """Make an execution of a job with conditions wait, until the leader finds them met."""
        due_us = self._counts_from(execution.trigger, execution.scheduled_wall_us, execution.due_cluster_us)
        reason = WAITING_FOR_TURN if state.job.is_rollout else WAITING_TO_START
        row = _row(replace(execution, due_cluster_us=due_us), reason, not_before_us)
        self.put(state, replace(row, kind="turn") if state.job.is_rollout else row)

    def explain(self, row: PendingRow, reason: str) -> None:
        """Change what an execution is said to wait for."""
        self._store(replace(row, env=replace(Waiting.of(row), reason=reason).text()))

    def _store(self, row: PendingRow) -> None:
        self._fold.add_pending(row)
        self._fold.rows.append(ExecutionRow(waiting_execution(self._state, row)))

    def _counts_from(self, trigger: Trigger, scheduled_wall_us: int, due_cluster_us: int) -> int:
        """Return the cluster time from which `start_deadline` is measured.

        This is the run's scheduled time or, for a child job or a retry, the time at which it became due. The due time
        is also used if the clock has stepped back since the tick, because the run would wait until its time came again.
        """
        scheduled_us = scheduled_wall_us - self._state.clock[2]
        stepped_back = predates_step(self._state, scheduled_wall_us, due_cluster_us)
        return due_cluster_us if trigger in ("parent", "retry") or stepped_back else scheduled_us

    def put(self, state: JobState, row: PendingRow) -> None:
        """Store a waiting execution. It is skipped instead if a newer one replaces it, or if too many are waiting."""
        details, why = Waiting.of(row), ""
        if not self._is_replaceable(row):
            why = TOO_MANY_TICKS if len(self._state.away.get(row.node_id, {}).get(row.uid, ())) >= TICKS_MAX else ""
        else:
            since_us = self.replace_older(state, row.node_id, row.scheduled_wall_us, down_until_us=row.due_cluster_us)
            if since_us and details.since_us == row.due_cluster_us:
                row = replace(row, env=replace(details, since_us=since_us).text())
            if state.job.catch_up == "latest" and (newer := self._waiting(state, row.node_id)):
                why = REPLACED
                if details.not_before_us:  # it has returned from its check, during which the next run became due
                    self._backdate(newer[-1], details.since_us)
        if why or self._state.waiting_count >= WAITING_MAX:
            self._fold.record_pending(state, row, _crowded_out(row, why or TOO_MANY))
        else:
            self._store(row)

    def _backdate(self, row: PendingRow, since_us: int) -> None:
        details = Waiting.of(row)
        self._store(replace(row, env=replace(details, since_us=min(since_us, details.since_us)).text()))

    def _is_replaceable(self, row: PendingRow) -> bool:
        """Whether `catch_up` decides if an execution may wait. It does not for a rollout that has begun."""
        return row.trigger in CATCH_UP_TRIGGERS and not (row.kind == "turn" and self._state.active_us(row.run_id))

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
            details = Waiting.of(row)
            since_us = details.since_us
            is_too_late = down_until_us - since_us >= state.job.start_deadline_us
            self._fold.drop_pending(row.key)
            why = too_late(state.job, details.reason) if is_too_late else _crowded_out(row, reason)
            self._fold.record_pending(state, row, why)
            since_us = 0 if is_too_late else since_us
        return since_us

    def _waiting(self, state: JobState, node_id: str) -> list[PendingRow]:
        """Return a job's replaceable runs that wait on a machine, oldest first.

        If the job runs on only one machine, the runs waiting for any machine are included, because they can move.
        """
        by_node = self._state.away
        if not by_node:
            return []
        nodes = list(by_node) if runs_anywhere(state.job) else [node_id]
        keys = [key for one in nodes for key in by_node.get(one, {}).get(state.uid, ())]
        rows = filter(self._is_replaceable, (self._state.owed[key] for key in keys))
        return sorted(rows, key=lambda row: (row.scheduled_wall_us, row.key))

    def decided(self, state: JobState, item: Intent, row: PendingRow) -> None:
        """Apply the leader's decision about a waiting execution: launch it, or skip it with a reason."""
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
        )
        if state.job.only_if:
            self._start_check(execution, replace(row, node_id=member.node_id))
        else:
            self.start(execution, is_turn=row.kind == "turn")
        self._fold.rows += self._state.locks.take(state.uid, state.job, execution.run_id)

    def _start_check(self, execution: Execution, row: PendingRow) -> None:
        """Order the job's `only_if` command. The check takes over the record, and checks.py handles its result."""
        reason = execution.reason if execution.reason.startswith(WAITING_FOR_CHECK) else WAITING_FOR_CHECK
        check = replace(execution, id=CHECK_PREFIX + execution.id[len(CHECK_PREFIX) :], reason=reason)
        self._fold.add_pending(replace(row, key=f"check|{check.id}", kind="check"))
        self._fold.rows.append(Drop("executions", (execution.id,)))
        self._open(check)

    def start(self, execution: Execution, *, is_turn: bool) -> None:
        """Order the job's own command for an execution that has waited."""
        self._open(replace(execution, reason=""))
        if is_turn:
            self._children.turn_began(execution)

    def _open(self, execution: Execution) -> None:
        self._state.add_open(execution)
        self._fold.rows.append(ExecutionRow(execution))
        self._fold.applied.opened.append(execution)

    def record(self, state: JobState, final: Execution, item: ResultItem, cluster_us: int) -> Execution | None:
        """Store the record of a finished execution, and return the execution as stored.

        If the execution never started because its machine was offline, it gets another attempt that waits for the
        machine, and None is returned. If it is too late for another attempt, or a newer run replaces it, the stored
        reason says so.
        """
        why, due_us = "", self._counts_from(final.trigger, final.scheduled_wall_us, final.due_cluster_us)
        may_repeat = never_started(item) and not (final.stop or state.job.disabled or state.job.is_rollout)
        waits = may_repeat and self.waits(state, final.trigger)
        if waits and cluster_us >= due_us + state.job.start_deadline_us:
            why = too_late(state.job)
        elif waits and state.job.catch_up == "latest" and state.cursor_wall_us > final.scheduled_wall_us:
            why = REPLACED
        if why:
            final = replace(final, reason=final.reason.replace(item.reason, why, 1))
        self._fold.rows.append(ExecutionRow(final))
        if waits and not why:
            self.put(state, _row(self._next_attempt(final, due_us)))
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


def _row(execution: Execution, reason: str = AWAITS_AGENT, not_before_us: int = 0) -> PendingRow:
    due_us = execution.due_cluster_us
    return PendingRow(
        f"away|{execution.id}",
        execution.uid,
        "away",
        execution.run_id,
        execution.attempt,
        execution.trigger,
        execution.scheduled_wall_us,
        due_us,
        execution.node_id,
        Waiting(execution.index, execution.env, due_us, execution.revision, reason, not_before_us).text(),
    )
