"""What a user could observe during a story. The player writes this record, and the check reads nothing else."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from tests.simulation.outcomes.clock import time_of_day
from tests.simulation.outcomes.story import Options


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

    def __str__(self) -> str:
        return "; ".join(filter(None, (f"{self.action} {self.job} {self.run}".strip(), self.error, *self.warnings)))


@dataclass
class Process:
    at: float
    machine: str
    variables: dict[str, str]
    ended: float = inf
    result: str = ""
    """`success`, `failed`, `killed` by a signal, or `lost` with its machine's power; "" = it still runs."""

    @property
    def job(self) -> str:
        return self.variables["MESHCRON_JOB"]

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

    def __str__(self) -> str:
        return f"notification: {self.event} of {self.job} {self.run}, count {self.count} {self.reason}".strip()


@dataclass(frozen=True)
class Status:
    """A job's entry in the list of jobs."""

    at: float
    job: str
    needs_attention: bool


@dataclass(frozen=True)
class Outage:
    at: float
    machine: str
    until: float

    def __str__(self) -> str:
        return f"{self.machine} is down until {time_of_day(self.until)}"


@dataclass
class Record:
    requests: list[Request] = field(default_factory=list)
    processes: list[Process] = field(default_factory=list)
    notifications: list[Notification] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    busy_loop: float | None = None
    """When the story was aborted, because an agent never became idle."""

    def __str__(self) -> str:
        events = sorted((*self.requests, *self.outages, *self.processes, *self.notifications), key=lambda one: one.at)
        return "\n".join(f"{time_of_day(one.at)} {one}" for one in events)
