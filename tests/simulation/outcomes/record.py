"""What a user could observe during a story. The player writes this record, and the check reads nothing else."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from tests.simulation.outcomes.clock import time_of_day
from tests.simulation.outcomes.story import Options

RENAMED = "-renamed"
"""The step `rename` adds this suffix to the name of a job, or removes it."""


def first_name(job: str) -> str:
    """Return the name that a job has in its story and in the record."""
    return job.removesuffix(RENAMED)


@dataclass(frozen=True)
class Request:
    at: float
    action: str
    job: str
    """Empty for the whole cluster."""
    options: Options | None = None
    """The job's options from now on, if the request stores or edits it."""
    time: float | None = None
    """The time that a repeat is for, or the end of a pause."""
    run: str = ""
    """The ID of the run that it has started."""
    warnings: tuple[str, ...] = ()
    error: str = ""
    """Why it was refused; "" = it was accepted."""
    status: int = 200
    target: str = ""
    """The tag that it pauses, the run that it kills, or the machine that it names."""
    role: str = ""
    """The tag `role` that it assigns to a machine."""

    def __str__(self) -> str:
        summary = " ".join(filter(None, (self.action, self.job, self.run, self.target, self.role)))
        return "; ".join(filter(None, (summary, self.error, *self.warnings)))


@dataclass(eq=False)
class Process:
    at: float
    machine: str
    variables: dict[str, str]
    ended: float = inf
    result: str = ""
    """`success`, `failed`, `killed` by a signal, `interrupted` by a shutdown, or `lost` with its machine's power;
    "" = it still runs."""

    @property
    def job(self) -> str:
        return first_name(self.variables["MESHCRON_JOB"])

    @property
    def run(self) -> str:
        return self.variables["MESHCRON_RUN"]

    def __str__(self) -> str:
        end = f"{self.result} at {time_of_day(self.ended)}" if self.result else "still running"
        return f"{self.machine} starts {self.job} {self.run} for {self.variables.get('MESHCRON_LOGICAL_TIME')}: {end}"


@dataclass(frozen=True)
class Notification:
    at: float
    job: str
    event: str
    run: str
    count: int
    """The number of consecutive occurrences that it reports."""
    reason: str
    machine: str = ""
    status: str = ""
    has_paused: bool = False
    """Whether it says that the failure has paused the job."""

    def __str__(self) -> str:
        details = filter(None, (self.machine, self.status, self.reason, "paused" * self.has_paused))
        return ", ".join((f"notification: {self.event} of {self.job} {self.run}", f"count {self.count}", *details))


@dataclass(frozen=True)
class Status:
    """A job's entry in the list of jobs."""

    at: float
    job: str
    needs_attention: bool
    text: str = ""


@dataclass
class Outage:
    at: float
    machine: str
    """Empty for the whole cluster."""
    until: float
    kind: str = "down"
    """The agent is `down`, perhaps also `stopped cleanly`. Its machine is `off`, `asleep`, `cut off` from the leader,
    `unready` for the checks of jobs, or `without the container`. The cluster is `without a leader`, or
    `losing packets`."""

    def __str__(self) -> str:
        until = f"until {time_of_day(self.until)}" if self.until < inf else "from now on"
        return f"{self.machine or 'the cluster'} is {self.kind} {until}"


@dataclass
class Record:
    requests: list[Request] = field(default_factory=list)
    processes: list[Process] = field(default_factory=list)
    notifications: list[Notification] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    machines: dict[str, Options] = field(default_factory=dict)
    """Those of a cluster story."""
    checks: list[Process] = field(default_factory=list)
    """The processes of `only_if`."""
    ended: float = inf
    broken_invariant: str = ""
    """The assertion of the simulator that has aborted the story."""
    busy_loop: float | None = None
    """When the story was aborted, because an agent never became idle."""

    def __str__(self) -> str:
        events = sorted((*self.requests, *self.outages, *self.processes, *self.notifications), key=lambda one: one.at)
        return "\n".join(f"{time_of_day(one.at)} {one}" for one in events)
