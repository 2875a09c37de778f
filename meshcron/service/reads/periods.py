"""What a client needs to run a job for a past period: its scheduled times, and the runs that each start leads to."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import count

from meshcron.domain.commands import JobView
from meshcron.domain.model import Execution, Status, uid_of_run
from meshcron.domain.run_variables import time_of
from meshcron.errors import InvalidRequest
from meshcron.formats.pending import WaitingRun
from meshcron.pacing import paced
from meshcron.service.service import Service
from meshcron.service.timeline import run_of

TIMES_MAX = 1000
"""A longer period is probably a typing error."""

PAGE_SIZE = 100
"""How many executions are read at once. That takes about a millisecond."""


async def past_times(service: Service, view: JobView, since_us: int, until_us: int) -> dict[int, bool]:
    """A job's scheduled times in a period, each with whether a run for it has succeeded. Raises InvalidRequest."""
    runs: dict[int, dict[str, list[Execution]]] = {}
    async for at_us in paced(service.schedules.between(view.job, since_us, until_us)):
        if at_us:
            runs[at_us] = defaultdict(list)
        if len(runs) > TIMES_MAX:
            raise InvalidRequest("since", f"the period has more than {TIMES_MAX:,} scheduled times", "shorten it")
    async for one in _history(service, view.uid, since_us):
        if (at_us := time_of(one)) in runs:
            runs[at_us][one.run_id].append(one)
    return {
        at_us: any(run_of(run, until_us).status == "success" for run in runs[at_us].values())
        async for at_us in paced(runs)
    }


async def succeeded_on(service: Service, uid: int, time_us: int) -> set[str]:
    """The machines on which a job has succeeded for a time, in any run that the history still has."""
    history = _history(service, uid, time_us)
    return {one.agent async for one in history if one.status is Status.SUCCESS and time_of(one) == time_us}


async def with_descendants(
    service: Service, run_id: str, is_stored: Callable[[str], Awaitable[bool]]
) -> tuple[list[Execution], bool]:
    """The executions of a run and of the runs that it has led to, parents first, and whether all are over.

    `is_stored` is `executions.is_over`. One log entry ends a run and creates the runs of its children. So each of those
    is either in memory when the run is seen to be over, or on disk after that wait. Raises UnknownExecution.
    """
    service.run(run_id)
    found, queue, are_over = list[Execution](), [run_id], True
    for parent in queue:
        unfinished: list[Execution | WaitingRun] = [*service.open_executions(), *service.catalog.waiting.values()]
        is_over = all(one.run_id != parent for one in unfinished) and await is_stored(parent)
        are_over &= is_over
        run, view = service.tables.run_executions(parent), service.job_by_uid(uid_of_run(parent))
        found += run
        if is_over and run and view:
            children = [one.run_id for one in unfinished if _follows(one, parent)]
            for child in service.jobs(view.dependents):
                async for one in _history(service, child.uid):
                    if one.index < run[0].index:
                        break
                    if _follows(one, parent):
                        children.append(one.run_id)
            queue += dict.fromkeys(children)
    return found, are_over


def _follows(one: Execution | WaitingRun, parent_run: str) -> bool:
    return (one.env or {}).get("MESHCRON_PARENT_RUN") == parent_run


async def _history(service: Service, uid: int, since_us: int = 0) -> AsyncIterator[Execution]:
    """A job's executions, the newest record first."""
    async for offset in paced(count(0, PAGE_SIZE)):
        page = service.tables.history(filters={"uid": uid, "since_wall_us": since_us}, offset=offset, limit=PAGE_SIZE)
        for one in page:
            yield one
        if len(page) < PAGE_SIZE:
            return
