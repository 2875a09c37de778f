"""Finds the worst result of a job's last finished run, and the machines that had this result."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from msgspec import Struct

from meshcron.cache import Cache
from meshcron.domain.health import Health, Problem
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import FAILURES, decisive, worst
from meshcron.errors import UnknownExecution
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

PAGES = ((0, 2), (2, 18), (20, 80))
"""The offset and length of each page of executions that is searched for the newest finished run. It is nearly always
the first execution. A run beyond the last page says little about the state of the job."""

KNOWN_MAX = 100_000
"""How many results are cached. Each takes about 300 bytes."""


class LastRun(Struct, frozen=True):
    """The worst result of a run ("" = no run), the machines that had it, and how many had a better result."""

    status: str = ""
    agents: tuple[str, ...] = ()
    others: int = 0


class LastRuns:
    """Finds the last run of each job. It reads the disk only for a job that has ever failed, and once for each run."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._known: Cache[int, tuple[LastRun, int]] = Cache(KNOWN_MAX)

    def of(self, attrs: JobAttributes) -> LastRun:
        """The last run of a job. The result is cached until the job's counters change, as they do after every run.

        Each machine of a standalone job has its own runs. The job fails until all of them have recovered.
        """
        if not attrs.error_count:
            return LastRun(attrs.last_status)
        if failing := self.failing_machines(attrs):
            status, holders = worst(failing.values()), self._service.catalog.holders.of(attrs.uid)
            agents = sorted(name for name in failing if failing[name] == status)
            return LastRun(status, tuple(agents), len(holders) - len(agents))
        return self._read(attrs)[0]

    def failing_machines(self, attrs: JobAttributes) -> dict[str, str]:
        """The status of each machine whose last run of a standalone job has failed, even if it is silent since."""
        holders = self._service.catalog.holders.by_job.get(attrs.uid)
        return (
            {holder.name: holder.failure for holder in holders.values() if holder.failure}
            if holders and attrs.error_count
            else {}
        )

    def failures(self, attrs: JobAttributes) -> list[tuple[Health, Problem]]:
        """The failures in a job's health records, each with its record."""
        records = self._service.catalog.health.by_job.get(attrs.uid, {}).values() if attrs.error_count else ()
        return [(health, problem) for health in records for problem in health.problems if problem.status in FAILURES]

    def resolved_us(self, attrs: JobAttributes, machines: Collection[str] = ()) -> int:
        """The time before which a job's failures are resolved, on these machines or on any; 0 = none is.

        That is the end of its last successful run, unless a health record still has an earlier failure: a machine that
        is paused or asleep takes no part in the later runs.
        """
        succeeded_us = self._read(attrs)[1]
        limits_us = (
            min(problem.due_wall_us, health.success_wall_us) if health.node_id else problem.due_wall_us
            for health, problem in self.failures(attrs)
            if problem.due_wall_us < succeeded_us
            and (not machines or not health.node_id or problem.machine in machines)
        )
        return min(limits_us, default=succeeded_us)

    def _read(self, attrs: JobAttributes) -> tuple[LastRun, int]:
        if attrs.error_count and (known := self._known.get(attrs.uid, _counters(attrs))):
            return known
        runs = self._finished_runs(attrs.uid) if attrs.error_count else iter(())
        executions = next(runs, None)
        if not executions:
            return self._without_history(attrs), attrs.last_success_wall_us
        found, succeeded_us = summary(executions), attrs.last_success_wall_us
        if found.status != Status.SUCCESS and succeeded_us and self._last_success_is_partial(executions):
            successes = (run for run in runs if summary(run).status == Status.SUCCESS)
            succeeded_us = max(map(_ended_us, next(successes, ())), default=0)
        ended_us = max(attrs.last_success_wall_us, attrs.last_error_wall_us)
        # If none has ended then, the disk is a write behind the counters.
        if any(_ended_us(execution) == ended_us for execution in executions):
            self._known.put(attrs.uid, _counters(attrs), (found, succeeded_us))
        return found, succeeded_us

    def _without_history(self, attrs: JobAttributes) -> LastRun:
        """The last run of a job that has never failed, or whose runs were pruned."""
        failures = [problem for _, problem in self.failures(attrs)]
        if not failures:
            return LastRun(attrs.last_status)
        status = worst(failure.status for failure in failures)
        return LastRun(
            status,
            tuple(sorted({failure.machine for failure in failures if failure.machine and failure.status == status})),
        )

    def _last_success_is_partial(self, last: list[Execution]) -> bool:
        """Whether the job's newest success is part of a run that did not succeed, such as the run `last`."""
        if any(execution.status is Status.SUCCESS for execution in last):
            return True
        for newest in self._service.history(
            filters={"uid": last[0].uid, "status": Status.SUCCESS, "live": True}, limit=1
        ):
            with suppress(UnknownExecution):  # it was just pruned
                run = self._service.run(newest.run_id)
                return self._service.run_goes_on(newest.run_id) or summary(run).status != Status.SUCCESS
        return False

    def _finished_runs(self, uid: int) -> Iterator[list[Execution]]:
        """The executions of each run that has no open execution and no pending retry, newest run first."""
        seen = set[str]()
        for offset, length in PAGES:
            some = self._service.history(filters={"uid": uid, "live": True}, offset=offset, limit=length)
            for run_id in dict.fromkeys(
                execution.run_id for execution in some if _ran(execution) and execution.run_id not in seen
            ):
                seen.add(run_id)
                if not self._service.run_goes_on(run_id):
                    try:
                        yield self._service.run(run_id)
                    except UnknownExecution:  # it was just pruned
                        return
            if len(some) < length:
                return


def summary(executions: Sequence[Execution]) -> LastRun:
    """The worst outcome of a run. A failure that another attempt followed does not count."""
    counted = (execution for execution in executions if execution.status.final)
    left = decisive(counted, lambda execution: execution.as_attempt)
    if not any(map(_ran, executions)):
        return LastRun()
    result = worst(execution.status for execution in left)
    agents = sorted({execution.agent for execution in left if execution.status == result})
    return LastRun(str(result), tuple(agents), len({execution.agent for execution in left} - set(agents)))


def _ran(execution: Execution) -> bool:
    return execution.status.final and execution.status is not Status.SKIPPED


def _counters(attrs: JobAttributes) -> object:
    return (
        attrs.success_count,
        attrs.error_count,
        attrs.last_success_wall_us,
        attrs.last_error_wall_us,
        attrs.last_status,
    )


def _ended_us(execution: Execution) -> int:
    return execution.finished_wall_us or execution.scheduled_wall_us
