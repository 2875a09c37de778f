"""The runs that the user expects of a job's schedule and requests, each with the legs that have started for it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.legs import Attempt, Leg, legs_of
from tests.simulation.outcomes.check.cluster.spans import surrounded
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment
from tests.simulation.outcomes.clock import from_rfc3339
from tests.simulation.outcomes.record import Process, Request
from tests.simulation.outcomes.story import scheduled_times

UNHEARD_WAIT = 3
"""The seconds of the exception "manual run waits for unheard machines"."""


@dataclass(eq=False)
class Task:
    """One run that the user expects, or allows."""

    job: Job
    time: int
    """Its logical time."""
    kind: str
    """`scheduled`, `manual` or `child`."""
    due: Span
    """The earliest and the latest moment at which it becomes due."""
    machines: list[str] | None = None
    """The machines that it is for; None = the job's tags choose them."""
    is_required: bool = True
    """False if the record does not show whether a parent has triggered it."""
    is_by_request: bool = False
    """Whether a request has started the first run of its chain."""
    request_wait: int = 0
    """The seconds for which that request can have waited. The logical time of the chain is that much later."""
    is_after_stray_ping: bool = False
    """Whether its chain began with a ping that was possibly not expected. It then has the time of that ping."""
    done: list[str] = field(default_factory=list)
    """The machines on which an earlier run for the same parent has done its work."""
    legs: list[Leg] = field(default_factory=list)
    runs: set[str] = field(default_factory=set)
    """Its IDs, as far as the user has seen them."""

    @property
    def count(self) -> int:
        """On how many machines it runs; 0 = on each of them."""
        return self.job.count if self.machines is None else 0

    @property
    def leeway(self) -> int:
        """By how many seconds the logical time of its processes can be later than `time`. A request takes a moment."""
        return max(1, self.request_wait) if self.is_by_request else 0

    @property
    def is_local(self) -> bool:
        """Whether its machine starts it without the cluster."""
        return self.job.is_standalone and self.kind == "scheduled" and self.machines is not None

    @property
    def attempts(self) -> list[Attempt]:
        return [one for leg in self.legs for one in leg.attempts]

    def candidates(self, fleet: Fleet, span: Span) -> list[str]:
        """Return the machines that it can have been for in a period."""
        if self.machines is not None and not self.is_local:
            return self.machines
        return (
            []
            if self.job.is_monitor
            else [one for one in self.machines or fleet.names if self.job.may_match(one, span)]
        )

    def is_stopped(self, fleet: Fleet) -> bool:
        """Whether it was certainly skipped at the user's request."""
        job = self.job
        if self.kind == "manual" or job.has("at") or self.is_local:
            return False
        stops = [*job.disabled, *job.deleted, *job.paused * (self.kind == "scheduled")]
        return surrounded(Span(self.due.start, fleet.decided(self.due.end)), stops)

    def leg_on(self, machine: str) -> Leg | None:
        return next((leg for leg in self.legs if leg.first.machine == machine), None)

    def add(self, fleet: Fleet, processes: list[Process]) -> Task:
        self.legs += legs_of(self.job, fleet, processes, may_move=self.count > 0)
        self.runs |= {one.run for one in processes}
        return self


def logical_time(process: Process) -> int:
    return from_rfc3339(process.variables["MESHCRON_LOGICAL_TIME"])


def by_run(processes: list[Process]) -> list[list[Process]]:
    runs = defaultdict(list)
    for one in processes:
        runs[one.run].append(one)
    return list(runs.values())


def is_child(process: Process) -> bool:
    return "MESHCRON_PARENT_RUN" in process.variables


def _wait_of(request: Request, job: Job, fleet: Fleet) -> int:
    """Return for how long a manual run can have waited: "manual run waits for unheard machines"."""
    selected = [] if request.target else [one for one in fleet.names if job.may_match(one, moment(request.at))]
    return UNHEARD_WAIT if any(fleet.may_be_unheard(one, request.at) for one in selected) else 0


def _where_parent_ran(request: Request, processes: list[Process], parents: list[Task]) -> list[str]:
    """Return the machines of the parent's last run, for a manual run of its child.

    The record does not show which result the leader had last, so the machines that the child used choose the run.
    """
    used = {process.machine for process in processes if process.run == request.run}
    runs = defaultdict(list)
    for task in parents:
        for attempt in (attempt for attempt in task.attempts if attempt.process.at <= request.at):
            runs[task.time, task.kind].append(attempt)
    known = [
        ({attempt.machine for attempt in attempts if attempt.reported < request.at - SLACK}, attempts)
        for attempts in sorted(runs.values(), key=lambda attempts: -attempts[0].process.at)
    ]
    for reported, attempts in known:
        if used and used <= {attempt.machine for attempt in attempts}:
            return sorted(used if parents[0].job.count else used | reported)
    return sorted(next((reported for reported, _ in known if reported), ()))


def own_tasks(job: Job, fleet: Fleet, processes: list[Process], parents: list[Task]) -> Iterator[Task]:
    """A standalone job has a scheduled run on each machine."""
    requests = job.requests("run")
    for one in requests:
        wait, machines = _wait_of(one, job, fleet), [one.target] if one.target else None
        if job.has("on_parent") and not (one.target or job.selector):
            machines = _where_parent_ran(one, processes, parents)
        due = Span(one.at, one.at + wait)
        task = Task(job, int(one.at // 1), "manual", due, machines, is_by_request=True, request_wait=wait)
        task.runs.add(one.run)
        yield task.add(fleet, [process for process in processes if process.run == one.run])
    scheduled = [one for one in processes if not is_child(one) and all(one.run != request.run for request in requests)]
    limits = Span(job.options.get("starts_at", -inf), job.options.get("expires_at", inf))
    for time in scheduled_times(job.options | {"starts_at": limits.start - job.options.get("jitter", 0)}):
        due = Span(time, time + job.options.get("jitter", 0))
        for task in _scheduled_tasks(job, fleet, due, [one for one in scheduled if logical_time(one) == time]):
            task.is_required &= limits.start <= due.start and due.end <= limits.end  # they apply to the delayed time
            yield task


def _scheduled_tasks(job: Job, fleet: Fleet, due: Span, processes: list[Process]) -> Iterator[Task]:
    time = int(due.start)
    if not job.is_standalone:
        yield Task(job, time, "scheduled", due).add(fleet, processes)
        return
    if not any(job.matches(one, due) for one in fleet.names):  # it is missed if it has no machine
        yield Task(job, time, "scheduled", due, is_required=not any(job.may_match(one, due) for one in fleet.names))
    for machine in fleet.names:
        own = [one for one in processes if one.machine == machine]
        if own or job.may_match(machine, due):
            yield Task(job, time, "scheduled", due, [machine]).add(fleet, own)
