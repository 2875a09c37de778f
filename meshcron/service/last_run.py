"""Finds the worst outcome of a job's last finished run, and the agents that had this outcome."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from msgspec import Struct

from meshcron.cache import Cache
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import Attempt, decisive, worst
from meshcron.errors import UnknownExecution
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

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
        self._known: Cache[int, tuple[LastRun, int]] = Cache(KNOWN_MAX)

    def of(self, facts: JobAttributes) -> LastRun:
        """The last run of a job. The result is cached until the job's counters change, as they do after every run."""
        return self._read(facts)[0]

    def succeeded_us(self, facts: JobAttributes) -> int:
        """When a run of the job last succeeded; 0 = not known. A success on only some machines does not count."""
        return self._read(facts)[1]

    def is_known(self, facts: JobAttributes) -> bool:
        """Whether the other methods need no disk access for this job."""
        return not facts.error_count or self._known.get(facts.uid, _counters(facts)) is not None

    def _read(self, facts: JobAttributes) -> tuple[LastRun, int]:
        if facts.error_count and (known := self._known.get(facts.uid, _counters(facts))):
            return known
        runs = self._finished_runs(facts.uid) if facts.error_count else iter(())
        executions = next(runs, None)
        if not executions:
            return LastRun(facts.last_status), facts.last_success_wall_us
        found, succeeded_us = summary(executions), facts.last_success_wall_us
        if found.status != Status.SUCCESS and succeeded_us and self._last_success_is_partial(executions):
            successes = (run for run in runs if summary(run).status == Status.SUCCESS)
            succeeded_us = max(map(_ended_us, next(successes, ())), default=0)
        ended_us = max(facts.last_success_wall_us, facts.last_error_wall_us)
        if any(_ended_us(each) == ended_us for each in executions):  # else the disk is a write behind the counters
            self._known.put(facts.uid, _counters(facts), (found, succeeded_us))
        return found, succeeded_us

    def _last_success_is_partial(self, last: list[Execution]) -> bool:
        """Whether the job's newest success is part of a run that did not succeed, such as the run `last`."""
        if any(each.status is Status.SUCCESS for each in last):
            return True
        for newest in self._service.history(filters={"uid": last[0].uid, "status": Status.SUCCESS}, limit=1):
            with suppress(UnknownExecution):  # it was just pruned
                run = self._service.run(newest.run_id)
                return self._service.run_goes_on(newest.run_id) or summary(run).status != Status.SUCCESS
        return False

    def _finished_runs(self, uid: int) -> Iterator[list[Execution]]:
        """The executions of each run that has no open execution and no pending retry, newest run first."""
        seen = set[str]()
        for page in range(PAGES_MAX):
            some = self._service.history(filters={"uid": uid}, offset=page * LOOKED_AT, limit=LOOKED_AT)
            for run_id in dict.fromkeys(each.run_id for each in some if _ran(each) and each.run_id not in seen):
                seen.add(run_id)
                if not self._service.run_goes_on(run_id):
                    try:
                        yield self._service.run(run_id)
                    except UnknownExecution:  # it was just pruned
                        return
            if len(some) < LOOKED_AT:
                return


def summary(executions: Iterable[Execution]) -> LastRun:
    """The worst outcome of a run. A failure that another attempt followed does not count."""
    left = decisive(filter(_ran, executions), lambda each: Attempt(each.attempt, each.node_id, each.status))
    if not left:
        return LastRun()
    result = worst(each.status for each in left)
    agents = sorted({each.agent for each in left if each.status == result})
    return LastRun(str(result), tuple(agents), len({each.agent for each in left} - set(agents)))


def _ran(execution: Execution) -> bool:
    return execution.status.final and execution.status is not Status.SKIPPED


def _counters(facts: JobAttributes) -> object:
    return (
        facts.success_count,
        facts.error_count,
        facts.last_success_wall_us,
        facts.last_error_wall_us,
        facts.last_status,
    )


def _ended_us(execution: Execution) -> int:
    return execution.finished_wall_us or execution.scheduled_wall_us
