"""Passes the waiting runs of a member to the new agent that takes its name, as after re-imaging."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext, waiting_row
from meshcron.domain.model import Member, execution_id, is_named_run
from meshcron.domain.reasons import NAME_WAS_TAKEN
from meshcron.formats.pending import WaitingRun, execution_key
from meshcron.formats.rows import Drop


def take_waiting_runs(context: EntryContext, old: Member) -> list[WaitingRun]:
    """Remove the runs that wait for a member, and return those that its successor inherits. The others are missed.

    Only runs that catch up are inherited. A child with `on_parent` is not, because its input was on the old disk.
    """
    inherited = []
    for run in context.state.waiting_on(old.node_id):
        context.drop_pending(run)
        if run.catches_up and not is_named_run(run.run_id):
            context.rows.append(Drop("executions", (run.subject_id,)))
            inherited.append(run)
        else:
            context.record_pending(context.state.jobs[run.uid], run, NAME_WAS_TAKEN)
    return inherited


def give_waiting_runs(context: EntryContext, runs: list[WaitingRun], new: Member) -> None:
    """Make runs wait for a new member, with their numbers and deadlines.

    Its tags are not in the log yet. The leader checks them before each start, and a run that does not match is missed.
    """
    for run in runs:
        key = execution_key(execution_id(context.state.cluster, run.run_id, new.node_id, run.attempt))
        moved = replace(run, key=key, node_id=new.node_id, passed_us=0)
        context.add_pending(moved)
        context.note_move(run.run_id, run.node_id, new.node_id)
        context.rows.append(waiting_row(context.state, moved))
