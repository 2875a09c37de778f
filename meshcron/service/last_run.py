"""Finds the worst outcome of a job's last finished run, and the agents that had this outcome."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from meshcron.domain.model import Execution, Status
from meshcron.errors import UnknownExecution
from meshcron.service.service import Service
from meshcron.service.sources import JobFacts

WORST_FIRST = (Status.FAILED, Status.TIMEOUT, Status.LOST, Status.KILLED, Status.SUCCESS)

REPEATED = frozenset({Status.FAILED, Status.TIMEOUT, Status.LOST})
"""Outcomes that another attempt may follow."""

LOOKED_AT = 20
"""Executions read at once in search of the newest finished run."""

PAGES_MAX = 5
"""The search stops after this many pages. An older run says little about the state of the job."""

KNOWN_MAX = 100_000
"""Answers that are kept; each takes about 300 bytes."""


class LastRun(Struct, frozen=True):
    """The worst outcome of a run ("" = there is none), the agents with it, and how many others ended better."""

    status: str = ""
    agents: tuple[str, ...] = ()
    others: int = 0


class LastRuns:
    """Finds the last run of each job. It reads the disk only for a job that has ever failed, and once for each run."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._known: dict[str, tuple[object, LastRun]] = {}

    def of(self, facts: JobFacts) -> LastRun:
        """The last run of a job. The result is cached until the job's counters change, as they do after every run."""
        if not facts.error_count:
            return LastRun(facts.last_status)
        name, ended_us = facts.job.name, max(facts.last_success_wall_us, facts.last_error_wall_us)
        counters = (facts.success_count, facts.error_count, ended_us, facts.last_status)
        known = self._known.get(name)
        if known is not None and known[0] == counters:
            return known[1]
        executions = self._newest(facts)
        if not executions:
            return LastRun(facts.last_status)
        found = summary(executions)
        if any(_ended_us(each) == ended_us for each in executions):  # else the disk is a write behind the counters
            if len(self._known) >= KNOWN_MAX:
                self._known.clear()
            self._known[name] = counters, found
        return found

    def _newest(self, facts: JobFacts) -> list[Execution]:
        """The executions of the newest run that has no open execution and no pending retry."""
        uid, going_on = self._service.job(facts.job.name).uid, set[str]()
        for page in range(PAGES_MAX):
            some = self._service.history(filters={"uid": uid}, offset=page * LOOKED_AT, limit=LOOKED_AT)
            for execution in some:
                run_id = execution.run_id
                if not _ran(execution) or run_id in going_on:
                    continue
                if self._service.run_goes_on(run_id):
                    going_on.add(run_id)
                    continue
                try:
                    return self._service.run(run_id)
                except UnknownExecution:  # it was just pruned
                    return []
            if len(some) < LOOKED_AT:
                break
        return []


def summary(executions: Iterable[Execution]) -> LastRun:
    """The worst outcome of a run. A failure that another attempt followed does not count."""
    left: list[Execution] = []
    for execution in sorted(filter(_ran, executions), key=lambda each: each.attempt):
        before = [each for each in left if each.attempt == execution.attempt - 1 and each.status in REPEATED]
        same = [each for each in before if each.node_id == execution.node_id]
        for each in (same or before)[:1]:
            left.remove(each)
        left.append(execution)
    if not left:
        return LastRun()
    worst = min((each.status for each in left), key=WORST_FIRST.index)
    agents = sorted({each.agent for each in left if each.status is worst})
    return LastRun(str(worst), tuple(agents), len({each.agent for each in left} - set(agents)))


def _ran(execution: Execution) -> bool:
    return execution.status in WORST_FIRST


def _ended_us(execution: Execution) -> int:
    return execution.finished_wall_us or execution.scheduled_wall_us
