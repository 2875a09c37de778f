"""Groups the executions and upcoming ticks of a job for the web page and the API. Reads no clock and does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from operator import attrgetter
from statistics import median
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.excerpts import Excerpt, excerpt_of, last_line
from meshcron.domain.model import Execution, Status, Usage
from meshcron.domain.reasons import MERGED, NO_REPORT, reworded
from meshcron.domain.results import FAILURES, Attempt, decisive, worst
from meshcron.domain.run_marks import is_backfill_run, is_custom_run
from meshcron.domain.run_variables import as_of_us

PAST_US = 18 * HOUR_US
AHEAD_US = 6 * HOUR_US
"""The default range of a timeline."""

CLOSE_US = 11 * MINUTE_US
"""Runs or ticks that are closer than this merge into a band. A job that runs every minute gets one mark, not 1,080."""

BAND_RUNS_MIN = 4
"""A band of at least this many runs is drawn thin, so that it does not look like one long run."""

LATE_US = 10 * SECOND_US
"""An execution is late if it has not started this long after its due time."""

DELAY_SHOWN_US = 2 * MINUTE_US
"""A timeline shows a start delay only if it is longer than this."""

USUAL_RUNS = 30
"""The usual duration is the median of this many successful runs."""

NAMED_MAX = 2
"""A sentence names at most this many machines. For more, it gives their number."""

OPEN = frozenset({"running", "armed", "waiting"})
"""The states of an unfinished run."""

NO_EXCERPT = Excerpt()
_INDEX = attrgetter("index")
_ATTEMPT_AND_AGENT = attrgetter("attempt", "agent")


# The caches hold tens of thousands of parts and runs. A garbage collection over them would stop the event loop.
class Part(Struct, frozen=True, kw_only=True, gc=False):
    """One execution of a run: an attempt on a machine."""

    id: str
    """The public id."""
    agent: str
    node_id: str
    attempt: int
    status: str
    """The status in the API's words. `waiting` means armed and already due."""
    started_us: int
    finished_us: int
    exit_code: int | None
    signal: int | None
    last_line: str
    """One line for a table: the cause of a failure if known, else the last line of output or why it did not start."""
    why: str = ""
    """The reason, if it says more than the exit code."""
    excerpt: Excerpt = NO_EXCERPT
    """Empty unless it failed."""
    awaits_agent: bool = False
    """True if the machine is offline. It starts the execution when it reconnects."""
    is_gap: bool = False
    warning_code: int | None = None
    usage: Usage | None = None

    @property
    def ended(self) -> str:
        """`exit code 1`, `signal 9`; "" if there was no process, or if `why` explains the failure."""
        if self.why and self.status == "failed":
            return ""
        if self.signal is not None:
            return f"signal {self.signal}"
        return "" if self.exit_code is None else f"exit code {self.exit_code}"

    def took_us(self, now_us: int) -> int:
        """How long it ran, or has been running. 0 unless `has_duration`."""
        return max(0, (self.finished_us or now_us) - self.started_us) if self.has_duration else 0

    @property
    def has_duration(self) -> bool:
        """False if it never started, or was lost, so that its end is unknown."""
        return bool(self.started_us and (self.finished_us or self.status in OPEN))


class RunSummary(Struct, frozen=True, kw_only=True, gc=False):
    """All executions of one run."""

    run_id: str
    due_us: int
    trigger: str
    status: str
    parts: tuple[Part, ...]
    """Oldest first."""
    resolved: bool = False
    """True if the run failed, but a later run succeeded or a user acknowledged the failure."""
    is_isolated: bool = False
    """True for an old failure that the history has kept, although the runs around it were pruned."""
    ticks: int = 1
    """More than one: a range of ticks that was skipped for one reason."""
    until_us: int = 0
    """The last tick, if the record stands for runs of a standalone job that were merged or never reported; else 0."""
    started_us: int
    """When its first process started, or 0 if none did."""
    finished_us: int
    """When its last process ended, or 0 while one is running."""
    warning_code: int | None = None
    """The exit code, if the run succeeded with a warning on any machine."""
    as_of_us: int = 0
    """The time for which it was requested; 0 = none was."""

    @property
    def is_backfill(self) -> bool:
        return is_backfill_run(self.run_id)

    @property
    def is_custom(self) -> bool:
        return is_custom_run(self.run_id)

    @property
    def rerun_us(self) -> int:
        """The time with which it would be repeated."""
        return self.as_of_us or self.due_us

    def took_us(self, now_us: int) -> int:
        """From its first start to its last end, or to now. 0 unless `has_duration`."""
        return max(0, (self.finished_us or now_us) - self.started_us) if self.has_duration else 0

    @property
    def has_duration(self) -> bool:
        """False if it never started, or was lost on all its machines."""
        return bool(self.started_us and (self.finished_us or self.status in OPEN))

    @property
    def usage(self) -> Usage | None:
        """The total CPU time and the highest peak memory of all machines and attempts, which its duration also spans.

        None until it has ended, or if an execution that started has no figures: a partial sum would mislead.
        """
        known = [part.usage for part in self.parts if part.usage]
        if not (known and self.finished_us) or any(part.started_us and not part.usage for part in self.parts):
            return None
        return Usage(sum(usage.cpu_us for usage in known), max(usage.peak_memory_bytes for usage in known))

    @property
    def decisive_part(self) -> Part:
        """The execution that explains the run's status: the last one with the same status, or with a warning."""
        alike = [part for part in reversed(self.parts) if part.status == self.status] or [self.parts[-1]]
        return next((part for part in alike if part.warning_code is not None), alike[0])

    @property
    def last_attempts(self) -> list[Part]:
        """The executions that decide its result."""
        return decisive(self.parts, _attempt)

    @property
    def failed_machines(self) -> list[str]:
        """The machines on which it failed, not counting attempts that were retried."""
        return sorted({part.agent for part in self.last_attempts if part.status in FAILURES and part.agent})

    @property
    def failed_on(self) -> str:
        """Where it failed: `on db1`, `on web2 (succeeded on web1)`, `on all 3 machines`."""
        parts, bad = self.last_attempts, self.failed_machines
        good = [part.agent for part in parts if part.status == "success" and part.agent not in bad]
        if not bad:
            return ""
        if len(bad) > NAMED_MAX:
            return f"on {len(bad)} machines" if good else f"on all {len(bad)} machines"
        return f"on {', '.join(bad)}" + (f" (succeeded on {', '.join(good)})" if 0 < len(good) <= NAMED_MAX else "")

    @property
    def has_begun(self) -> bool:
        """False for a run that is already in the log but only armed."""
        return self.status != "armed"

    @property
    def attempts(self) -> int:
        """The highest number of an attempt."""
        return max(part.attempt for part in self.parts)

    @property
    def agents(self) -> list[str]:
        """The machines that ran it, without duplicates. Offline machines count only while it waits.

        If it is `skipped` because it has left out some machines, it names those instead.
        """
        if self.status == "skipped" and self.started_us:
            return list(dict.fromkeys(part.agent for part in self.last_attempts if part.agent))
        parts = [part for part in self.parts if part.agent and part.status != "skipped"]
        ran = [part for part in parts if not part.awaits_agent]
        return list(dict.fromkeys(part.agent for part in (parts if self.status == "waiting" else ran)))


def runs_of(executions: Iterable[Execution], now_us: int, complete_from: int = 0) -> list[RunSummary]:
    """Groups the executions of one job into runs. Input and result are newest first.

    `complete_from`: the log index from which the history has no gap.
    """
    runs, succeeded_since = [], False
    for own in _by_run(executions):
        run = run_of(own, now_us)
        if complete_from and all(execution.index < complete_from and execution.status.final for execution in own):
            run = replace(run, is_isolated=True)
        runs.append(replace(run, resolved=True) if succeeded_since and run.status in FAILURES else run)
        succeeded_since = succeeded_since or (run.status == "success" and not run.is_backfill)
    return runs


def run_of(executions: Iterable[Execution], now_us: int) -> RunSummary:
    """The run of these executions."""
    found = sorted(executions, key=_ATTEMPT_AND_AGENT)
    parts, first = tuple(_part(execution, now_us) for execution in found), found[0]
    status = run_status(parts)
    codes = [part.warning_code for part in parts if part.warning_code is not None]
    return RunSummary(
        run_id=first.run_id,
        due_us=first.scheduled_wall_us,
        trigger=first.trigger,
        status=status,
        parts=parts,
        as_of_us=as_of_us(first.env),
        ticks=first.count,
        until_us=first.until_wall_us if first.reason.startswith((MERGED, NO_REPORT)) else 0,
        started_us=min((part.started_us for part in parts if part.started_us), default=0),
        finished_us=0 if status in OPEN else max(part.finished_us for part in parts),
        warning_code=codes[-1] if codes and status == "success" else None,
    )


def run_status(parts: Sequence[Part]) -> str:
    """The state of a run."""
    return worst(part.status for part in decisive(parts, _attempt))


def _attempt(part: Part) -> Attempt:
    return Attempt(part.attempt, part.node_id, part.status, part.is_gap, part.awaits_agent)


def usual_runs(runs: Iterable[RunSummary]) -> list[RunSummary]:
    """A job's recent successful runs. `runs`: newest first."""
    timed = (run for run in runs if run.status == "success" and not (run.until_us or run.is_backfill))
    return list(islice(timed, USUAL_RUNS))


def usual_us(runs: Iterable[RunSummary]) -> int:
    """The median duration of a job's recent successful runs; 0 if there are none."""
    good = [run.took_us(0) for run in usual_runs(runs)]
    return int(median(good)) if good else 0


class Window(NamedTuple):
    """A time range, such as the x axis of a chart."""

    from_us: int
    to_us: int

    def at(self, wall_us: int) -> float:
        """Where an instant lies, in percent."""
        return 100 * (wall_us - self.from_us) / (self.to_us - self.from_us)

    def wide(self, us: int) -> float:
        """How wide a duration is, in percent."""
        return 100 * us / (self.to_us - self.from_us)


def hours_around(now_us: int) -> Window:
    """The default window of a timeline."""
    return Window(now_us - PAST_US, now_us + AHEAD_US)


def within(runs: Iterable[RunSummary], window: Window, now_us: int) -> list[RunSummary]:
    """The runs that were due or running in the window."""
    return [run for run in runs if run.due_us < window.to_us and _end_us(run, now_us) > window.from_us]


def _end_us(run: RunSummary, now_us: int) -> int:
    """When a run ended: now if it is still open, its start if it was lost, or its due time if it never began."""
    return now_us if run.status in OPEN else run.finished_us or run.started_us or run.until_us or run.due_us


class Mark(NamedTuple):
    """A run on the timeline, or a band of successful runs that are close together."""

    from_us: int
    to_us: int
    runs: int
    run: RunSummary | None = None
    """The run to link to; None for successful runs that started on time."""
    late_from_us: int = 0
    """The due time if the run began much later or is still overdue; else 0."""


def marks(runs: Sequence[RunSummary], now_us: int, close_us: int = CLOSE_US) -> list[Mark]:
    """The chart marks for these runs, oldest first. `runs`: newest first."""
    found: list[Mark] = []
    band: Mark | None = None
    for run in reversed(runs):
        from_us = run.started_us or run.due_us
        to_us = run.until_us or from_us + run.took_us(now_us)
        waited_until_us = run.started_us or (now_us if run.status in OPEN else run.due_us)
        is_late = run.status != "skipped" and waited_until_us - run.due_us > DELAY_SHOWN_US
        if run.status != "success" or is_late or run.until_us:
            band = None
            found.append(Mark(from_us, to_us, 1, run, run.due_us if is_late else 0))
        elif band is not None and from_us - band.to_us < close_us:
            band = found[-1] = Mark(band.from_us, max(band.to_us, to_us), band.runs + 1)
        else:
            band = Mark(from_us, to_us, 1)
            found.append(band)
    return found


def bands(ticks: Sequence[int], close_us: int = CLOSE_US) -> list[tuple[int, int]]:
    """Merges ticks that are close together into bands of (first, last)."""
    if isinstance(ticks, range) and ticks and ticks.step < close_us:
        return [(ticks[0], ticks[-1])]
    found: list[tuple[int, int]] = []
    for tick in ticks:
        if found and tick - found[-1][1] < close_us:
            found[-1] = (found[-1][0], tick)
        else:
            found.append((tick, tick))
    return found


def _by_run(executions: Iterable[Execution]) -> list[list[Execution]]:
    """The executions of each run, newest run first. They need not be adjacent: a retry may come after the next run."""
    by_run: dict[str, list[Execution]] = {}
    for execution in executions:
        by_run.setdefault(execution.run_id, []).append(execution)
    return sorted(by_run.values(), key=lambda run: min(map(_INDEX, run)), reverse=True)


def _part(execution: Execution, now_us: int) -> Part:
    why = reworded(execution.reason) if execution.reason else ""
    if why == f"exit code {execution.exit_code}":
        why = ""
    has_failed = execution.status in FAILURES
    excerpt = excerpt_of(execution.output_tail) if has_failed else NO_EXCERPT
    is_waiting = execution.status is Status.ARMED and (
        execution.awaits_agent or execution.awaits_condition or is_late(execution, now_us)
    )
    return Part(
        id=execution.public_id,
        agent=execution.agent,
        node_id=execution.node_id,
        attempt=execution.attempt,
        status="waiting" if is_waiting else str(execution.status),
        started_us=execution.started_wall_us,
        finished_us=execution.finished_wall_us,
        exit_code=execution.exit_code,
        signal=execution.signal,
        last_line=(why if has_failed else "")
        or excerpt.error
        or last_line(execution.output_tail)
        or reworded(execution.reason),
        why=why,
        excerpt=excerpt,
        awaits_agent=is_waiting and execution.awaits_agent,
        is_gap=execution.status is not Status.SUCCESS and execution.as_attempt.is_gap,
        warning_code=execution.warning_code,
        usage=execution.usage or None,
    )


def is_late(execution: Execution, now_us: int) -> bool:
    """Whether an execution is overdue on a machine that is up. Cluster time is within milliseconds of wall time."""
    late_us = now_us - (execution.due_cluster_us or execution.scheduled_wall_us)
    return (
        execution.status is Status.ARMED
        and not (execution.awaits_agent or execution.awaits_condition)
        and late_us > LATE_US
    )
