"""Applies the entries about monitors: their URLs, the pings that arrive, and the pings that do not.

A monitor is a job that launches nothing. Its runs are executions without a machine, which pings open and close.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.children import Children
from meshcron.core.catalog.entry_context import DecideAgain, EntryContext, Origin
from meshcron.core.catalog.outcomes import Outcomes
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.monitors import MonitorState
from meshcron.domain.commands import JobResponse, Ping
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.excerpts import tail_text
from meshcron.domain.model import Ending, Execution, Status, execution_id, tick_run_id
from meshcron.errors import Conflict
from meshcron.formats import entries
from meshcron.formats.messages import ResultItem, ResultKind
from meshcron.formats.rows import ExecutionRow

OPEN_MAX = 100
"""The maximum number of open runs of one monitor. Only start pings with different `rid` open more than one."""

RID = "rid"
"""The key in an execution's `env` that holds the run id chosen by the client."""

FAIL_PING = "a failure was reported"
"""The stored reason of a run that a `/fail` ping has ended."""


def result_of(
    execution: Execution, kind: ResultKind, wall_us: int, *, reason: str = "", exit_code: int | None = None
) -> ResultItem:
    """Build the result that ends a monitor's run at `wall_us`, with the output that the run has collected."""
    is_truncated = execution.output_bytes > OUTPUT_TAIL_BYTES
    ending = Ending(
        exit_code=exit_code,
        signal=None,
        finished_wall_us=wall_us,
        output_tail=execution.output_tail,
        output_bytes=execution.output_bytes,
        output_truncated=is_truncated,
    )
    return ResultItem(execution_id=execution.id, kind=kind, reason=reason, success=kind == "ended", ending=ending)


class Monitors:
    """Applies the log entries about monitors."""

    def __init__(self, context: EntryContext, outcomes: Outcomes, children: Children) -> None:
        self._context = context
        self._state = context.state
        self._outcomes = outcomes
        self._children = children

    def on_job_saved(self, response: JobResponse) -> JobResponse:
        """Create the state of a new monitor. Returns the response for the client."""
        if response.created and response.view.job.is_monitor:
            self._keep(MonitorState(response.view.uid))
        return replace(response, open_executions=()) if response.view.job.is_monitor else response

    def on_job_deleted(self, response: JobResponse) -> JobResponse:
        """Revoke the URL of a deleted monitor and drop its open runs. Returns the response for the client."""
        if not response.view.job.is_monitor:
            return response
        self._context.rows += self._state.monitors.drop(response.view.uid)
        if hidden := self._state.hidden.get(response.view.uid):
            items = tuple(ResultItem(execution_id=id_, kind="killed") for id_ in sorted(hidden.open_ids))
            self._outcomes.apply_results(entries.Results(self._state.clock.cluster_us, items))
        return replace(response, open_executions=())

    def set_url(self, entry: entries.PingUrlSet) -> JobResponse:
        monitor = self._state.monitors.by_uid.get(entry.uid)
        if monitor is None:
            raise DecideAgain("the monitor was deleted meanwhile")
        self._keep(replace(monitor, sha256=entry.sha256, url_wall_us=entry.wall_us))
        return JobResponse(self._state.view(self._state.jobs[entry.uid]))

    def apply_ping(self, entry: entries.Pinged) -> JobResponse:
        """Start a run, add to its output, or end it. Raises Conflict if too many runs are open."""
        state, ping = self._state.jobs.get(entry.uid), entry.ping
        if state is None or (state.revision, state.epoch) != (entry.revision, entry.epoch):
            raise DecideAgain("the monitor changed meanwhile")
        run = open_run([self._state.open[id_] for id_ in state.open_ids], ping)
        if run is None and ping.signal == "log":
            monitor = self._state.monitors.by_uid[state.uid]
            output = _appended(monitor.output, ping.output)
            self._keep(replace(monitor, output=output, output_bytes=monitor.output_bytes + ping.output_bytes))
            return JobResponse(self._state.view(state))
        if run is None and ping.signal == "start" and len(state.open_ids) >= OPEN_MAX:
            raise Conflict(RID, f"{OPEN_MAX} runs of this monitor are open", "end each run with the rid of its start")
        run = run or self._start_run(state, entry)
        output = _appended(run.output_tail, ping.output)
        run = replace(run, output_tail=output, output_bytes=run.output_bytes + ping.output_bytes)
        self._state.add_open(run)
        self._context.rows.append(ExecutionRow(run))
        if entry.cursor_wall_us > state.cursor_wall_us:
            state.cursor_wall_us, state.next_wall_us = entry.cursor_wall_us, entry.next_wall_us
        if ping.signal in ("start", "log"):
            self._context.rows.append(state.state_row())
        else:
            self._outcomes.apply_results(entries.Results(entry.cluster_us, (_reported(state, run, entry),)))
        return JobResponse(self._state.view(state), run_id=run.run_id)

    def apply_missed(self, entry: entries.PingsMissed) -> object:
        """Record a range of ticks without a ping as one lost run: nobody knows whether the task ran."""
        state = self._state.jobs.get(entry.uid)
        seen = entry.revision, entry.epoch, entry.from_wall_us
        if state is None or (state.revision, state.epoch, state.next_wall_us) != seen:
            raise DecideAgain("a ping arrived, or the monitor changed meanwhile")
        run_id = tick_run_id(entry.uid, entry.epoch, entry.from_wall_us)
        final = replace(
            self._create_run(state, run_id, entry.from_wall_us),
            trigger="schedule",
            status=Status.LOST,
            reason=entry.reason,
            finished_wall_us=entry.wall_us,
            until_wall_us=entry.to_wall_us,
            count=entry.count,
            env=entry.env,
        )
        state.cursor_wall_us, state.next_wall_us = entry.to_wall_us, entry.next_wall_us
        state.recorded += 1
        self._context.applied.closed.append(final)
        self._context.applied.touched.add(state.uid)
        self._context.finish(state, final, Origin.RESULT)
        self._children.on_run_ended(state, final, entry.cluster_us)
        self._context.rows += [ExecutionRow(final), state.state_row()]
        return None

    def _start_run(self, state: JobState, entry: entries.Pinged) -> Execution:
        return replace(
            self._create_run(state, f"{state.uid}-x{self._context.index}", entry.wall_us),
            due_cluster_us=entry.cluster_us,
            started_wall_us=entry.wall_us,
            env={RID: entry.ping.rid, **(entry.env or {})} if entry.ping.rid else entry.env,
        )

    def _create_run(self, state: JobState, run_id: str, wall_us: int) -> Execution:
        """Build the execution of a new run. It takes over the log pings that arrived since the last run."""
        monitor = self._state.monitors.by_uid[state.uid]
        self._keep(replace(monitor, output="", output_bytes=0))
        return Execution(
            id=execution_id(self._state.cluster, f"{run_id}#{self._context.index}", "", 1),
            uid=state.uid,
            run_id=run_id,
            index=self._context.allocate_number(),
            revision=state.revision,
            attempt=1,
            trigger="ping",
            scheduled_wall_us=wall_us,
            due_cluster_us=0,
            start_by_cluster_us=0,
            status=Status.RUNNING,
            output_tail=monitor.output,
            output_bytes=monitor.output_bytes,
        )

    def _keep(self, monitor: MonitorState) -> None:
        self._context.rows += self._state.monitors.put(monitor)


def open_run(runs: list[Execution], ping: Ping) -> Execution | None:
    """Return the one of a monitor's open runs that a ping belongs to: the run with the same `rid`.

    So a start ping that is sent twice opens one run. Any other ping without `rid` falls back to the newest run.
    """
    same = [run for run in runs if (run.env or {}).get(RID, "") == ping.rid]
    if same or ping.rid or ping.signal == "start":
        return same[0] if same else None
    return max(runs, key=lambda run: run.index, default=None)


def _reported(state: JobState, run: Execution, entry: entries.Pinged) -> ResultItem:
    code = entry.ping.exit_code
    if entry.ping.signal == "fail":
        return result_of(run, "failed", entry.wall_us, reason=FAIL_PING)
    has_warning = code in state.job.warning_exit_codes
    has_succeeded = code is None or code in state.job.success_exit_codes or has_warning
    result = result_of(run, "ended" if has_succeeded else "failed", entry.wall_us, exit_code=code)
    return replace(result, has_warning=has_warning)


def _appended(output: str, more: str) -> str:
    """Return the end of an output after the body of another ping, which starts on a new line."""
    separator = "\n" if output and more and not output.endswith("\n") else ""
    return tail_text((output + separator + more).encode(), cut=False)
