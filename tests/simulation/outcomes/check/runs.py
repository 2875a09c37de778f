"""Groups the processes of a record into runs, and finds out what has started each."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.simulation.outcomes.check.timeline import Timeline
from tests.simulation.outcomes.clock import from_rfc3339
from tests.simulation.outcomes.record import Process, Record, Request


@dataclass(eq=False)
class Run:
    id: str
    job: str
    time: int
    """The logical time of its first process."""
    request: Request | None
    """The request that has started this very run."""
    parent: Run | None
    """The run that has triggered it."""
    processes: list[Process] = field(default_factory=list)

    @property
    def origin(self) -> str:
        """What has started the first run of its chain: `schedule`, or the action `run`, `dry_run` or `repeat`."""
        return self.request.action if self.request else self.parent.origin if self.parent else "schedule"

    @property
    def is_custom(self) -> bool:
        """Whether its chain began with other variables, so that it stands for no other run."""
        return self.origin == "dry_run"

    @property
    def began(self) -> float:
        return self.processes[0].at

    @property
    def ended(self) -> float:
        return self.processes[-1].ended

    @property
    def result(self) -> str:
        return self.processes[-1].result

    @property
    def has_succeeded(self) -> bool:
        return self.result == "success"


def runs_of(record: Record, timeline: Timeline) -> list[Run]:
    """Return the runs in the order of their starts."""
    requests = {one.run: one for one in timeline.requests}
    runs: dict[str, Run] = {}
    for one in record.processes:
        if one.run not in runs:
            request = requests.get(one.run)
            parent = None if request else runs.get(one.variables.get("MESHCRON_PARENT_RUN", ""))
            time = from_rfc3339(one.variables["MESHCRON_LOGICAL_TIME"])
            runs[one.run] = Run(one.run, one.job, time, request, parent)
        runs[one.run].processes.append(one)
    return list(runs.values())
