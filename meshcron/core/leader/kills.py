"""Builds the log entries for a user's request to kill an execution, a run, or all runs of a job."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.catalog.stops import STOPPED
from meshcron.core.leader.placement.overlap import STOPS_MAX
from meshcron.domain.commands import StopRun
from meshcron.domain.model import Status
from meshcron.errors import Conflict, UnknownExecution
from meshcron.formats.entries import StopEntry


def run_kill_entry(state: State, command: StopRun, call: str) -> StopEntry:
    """Build the entry that stops a run, or one of its executions. Raises UnknownExecution if there is nothing to stop.

    One entry is always large enough: it lists at most one id of 35 bytes for each of up to 2,600 members.
    """
    open_ids = state.run_open.get(command.run_id, ())
    _check_no_ping(state, open_ids)
    waiting = list(state.waiting_of(command.run_id))
    id_ = command.execution_id
    if id_ and not any(not run.has_machine and state.record_id(run) == id_ for run in waiting):
        if id_ not in open_ids and not any(run.subject_id == id_ for run in waiting):
            raise UnknownExecution(id_)
        return StopEntry((id_,), (), kill=True, call=call)
    found = tuple(sorted(execution.id for execution in state.open.values() if execution.run_id == command.run_id))
    if not found and not waiting:
        raise UnknownExecution(command.run_id)
    return StopEntry(found, (command.run_id,), kill=True, call=call)


def job_kill_entries(state: State, job: JobState, call: str) -> list[StopEntry]:
    """Build the entries that stop all runs of a job. Raises UnknownExecution if it has none.

    If one entry is too small, whatever waits comes first, because it would start in place of a killed process.
    """
    _check_no_ping(state, job.open_ids)
    run_ids = sorted({run.run_id for run in state.unfinished(job, with_custom=True)})
    if not run_ids:
        raise UnknownExecution(job.job.name)
    execution_ids = sorted(job.open_ids, key=lambda id_: (state.open[id_].status is Status.RUNNING, id_))
    *first_runs, last_runs = _batches(run_ids)
    first_executions, *other_executions = _batches(execution_ids)
    batches = [
        *(((), runs) for runs in first_runs),
        (first_executions, last_runs),
        *((executions, ()) for executions in other_executions),
    ]
    *before, last = (StopEntry(executions, runs, kill=True, reason=STOPPED) for executions, runs in batches)
    return [*before, replace(last, call=call)]


def _batches(ids: list[str]) -> list[tuple[str, ...]]:
    return [tuple(ids[at : at + STOPS_MAX]) for at in range(0, len(ids), STOPS_MAX)] or [()]


def _check_no_ping(state: State, execution_ids: Iterable[str]) -> None:
    if any(state.open[id_].is_ping for id_ in execution_ids):
        raise Conflict("id", "the run of a monitor cannot be killed", "stop it on its own machine")
