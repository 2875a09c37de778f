"""Ends a rollout at its first failure, by skipping the machines that have not started."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import Ended, EntryContext
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.notice_runs import outcome_of
from meshcron.core.catalog.state.wait_texts import AGENTS_NAMED_MAX
from meshcron.domain.model import Execution, Status
from meshcron.domain.reasons import ROLLOUT_FAILED
from meshcron.formats.rows import ExecutionRow


def stop_failed_rollouts(context: EntryContext) -> None:
    """Skip the rest of each rollout in which the current entry has recorded a final failure.

    The failure's reason names the machines that were left alone, so that its notification does too.
    """
    _stop_failed(context, context.ended)
    _stop_failed(context, context.ended_backfills)


def _stop_failed(context: EntryContext, outcomes: list[Ended]) -> None:
    for at, ended in enumerate(list(outcomes)):
        job, final = ended.job.job, ended.final
        if not job.is_rollout or job.keep_going or ended.is_late or ended.job.uid not in context.state.jobs:
            continue
        if outcome_of(final) not in (Status.SUCCESS, Status.SKIPPED) and (
            names := _skip_rest(context, ended.job, final)
        ):
            where = ", ".join(names) if len(names) <= AGENTS_NAMED_MAX else f"{len(names)} machines"
            final = replace(final, reason="; ".join(filter(None, (final.reason, f"not started on {where}"))))
            outcomes[at] = replace(ended, final=final)
            context.rows.append(ExecutionRow(final))


def _skip_rest(context: EntryContext, job: JobState, failed: Execution) -> list[str]:
    """Skip the waiting executions of a run, and cancel its checks. Returns the names of their machines."""
    state, reason, nodes = context.state, ROLLOUT_FAILED + (failed.agent or "another machine"), set()
    for run in state.waiting_for(job.uid):
        if run.run_id == failed.run_id and run.has_machine:
            context.drop_pending(run)
            context.record_pending(job, run, reason)
            nodes.add(run.node_id)
    for id_ in sorted(state.run_open.get(failed.run_id, ())):
        execution = state.open[id_]
        if execution.status is Status.ARMED and not execution.stop:
            context.ask_stop(execution, kill=False, reason=reason)
            nodes |= {execution.node_id} if execution.is_check else set()  # a command may have started already
    return sorted(member.name for member in state.members.values() if member.node_id in nodes)
