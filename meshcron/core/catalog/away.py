"""Keeps the runs of machines that are down, until each machine is back or `start_deadline` has passed.

Such a run waits as an PendingRow of its own, and people see it as an armed execution that says why it waits. It is not
among the open executions, so no other machine, no child job and no later tick waits for it. Since protocol 3.
"""

from __future__ import annotations

import json

from msgspec.structs import replace

from meshcron.core.catalog.fold import Fold, waiting_execution
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.model import Execution, Job, Status, Trigger, execution_id, lowest_count
from meshcron.formats.entries import Intent
from meshcron.formats.messages import AGENT_WAS_AWAY, ORDER_TOO_LATE, ResultItem
from meshcron.formats.rows import ExecutionRow, PendingRow
from meshcron.text.durations import spaced

SINCE = 3
"""The protocol that brought this. Before it, each run of a machine that is down is skipped at once."""

WAITING_MAX = 50_000
"""How many runs wait in all: fifty jobs on each of a thousand machines. A row takes some 500 bytes of memory."""

TICKS_MAX = 100
"""How many ticks of one job wait for one machine with `catch_up: all`."""

MADE_UP: frozenset[Trigger] = frozenset({"schedule", "catch_up", "parent"})
"""What a machine makes up for. A person who runs a job by hand sees that the machine is down, and a run hours later
would surprise them. A retry belongs to a run that has failed already."""

REPLACED = "agent down: a later run makes up for it"
TOO_MANY = f"agent down, and {WAITING_MAX:,} runs wait for machines already"
TOO_MANY_TICKS = f"agent down, and {TICKS_MAX} later runs wait for it"


def may_move(state: JobState, row: PendingRow) -> bool:
    """Whether any machine that matches may take a run: its job wants one machine only. If the job was edited since, it
    may have wanted more, and another machine may have run it already."""
    return lowest_count(state.job.tags) == 1 and json.loads(row.env)[3] == state.revision


def too_late(job: Job) -> str:
    """The reason of a run whose machine was away for too long."""
    return f"agent down for longer than start_deadline ({spaced(job.start_deadline_us)})"


class Away:
    """Runs that wait for their machine."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state

    def waits(self, state: JobState, trigger: Trigger) -> bool:
        """Whether a run that a machine cannot start waits for it."""
        return self._state.protocol >= SINCE and trigger in MADE_UP and state.job.catch_up != "skip"

    def wait(self, state: JobState, item: Intent, run_id: str, number: int) -> None:
        """Have a run wait for a member that is down."""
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
        self._owe(state, execution)

    def _counts_from(self, trigger: Trigger, scheduled_wall_us: int, due_cluster_us: int) -> int:
        """From when the start deadline counts, in cluster time: from the tick, or from when a child was due."""
        return due_cluster_us if trigger == "parent" else scheduled_wall_us - self._state.clock[2]

    def _owe(self, state: JobState, execution: Execution) -> None:
        """Keep a run for its machine, unless a later one waits or there are too many."""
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
            self._fold.record_owed(state, row, REPLACED)  # those that are left are later
        elif self._state.away_count >= WAITING_MAX:
            self._fold.record_owed(state, row, TOO_MANY)
        else:
            self._fold.owe(row)
            self._fold.rows.append(ExecutionRow(waiting_execution(self._state, row)))

    def replace_older(self, state: JobState, node_id: str, scheduled_wall_us: int, *, down_until_us: int = 0) -> int:
        """A machine gets another run of a job, or another one waits for it, as the machine is still down at an instant.
        Of the runs that wait already, only as many stay as `catch_up` says. Returns since when the machine has missed
        runs, 0 = since now. Once in each `start_deadline` a record says that this takes too long: a job that runs more
        often than that would never tell."""
        older = [row for row in self._waiting(state, node_id) if row.scheduled_wall_us < scheduled_wall_us]
        keep, reason = (TICKS_MAX - 1, TOO_MANY_TICKS) if state.job.catch_up == "all" else (0, REPLACED)
        since_us = 0
        for row in older[: max(0, len(older) - keep)]:
            since_us = json.loads(row.env)[2]
            is_too_late = down_until_us - since_us >= state.job.start_deadline_us
            self._fold.drop_owed(row.key)
            self._fold.record_owed(state, row, too_late(state.job) if is_too_late else reason)
            since_us = 0 if is_too_late else since_us
        return since_us

    def _waiting(self, state: JobState, node_id: str) -> list[PendingRow]:
        """The runs of a job that wait for a machine, oldest first. If the job wants one machine only, any other one may
        take them, too, so all of them count."""
        by_node = self._state.away
        if not by_node:
            return []
        nodes = list(by_node) if lowest_count(state.job.tags) == 1 else [node_id]
        keys = [key for one in nodes for key in by_node.get(one, {}).get(state.uid, ())]
        return sorted((self._state.owed[key] for key in keys), key=lambda row: (row.scheduled_wall_us, row.key))

    def decided(self, state: JobState, item: Intent, row: PendingRow) -> None:
        """The leader has decided about a run that waited: it starts on a member, or it is given up for a reason."""
        member = self._state.members.get(item.targets[0]) if item.targets else None
        if member is None:
            self._fold.record_owed(state, row, item.reason)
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
        """Record an execution that is over. If it never started because its machine was away when it was due, its next
        attempt waits for the machine, or the record says why none follows. Returns the record; None = an attempt
        waits."""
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
            self._owe(state, self._next_attempt(final, due_us))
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
