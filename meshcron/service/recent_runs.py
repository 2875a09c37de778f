"""Reads all runs of a job since a given time. A job that runs every minute has over a thousand a day.

The newest runs come from job_cache.py. Older runs are read in batches, and cached until a hundred newer runs exist.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from meshcron.domain.model import Execution
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.job_cache import RUNS_MAX, JobCache, Older
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import OPEN, RunSummary, runs_of

READ_MAX = 20_000
"""The most executions read for one job: a run each minute on 18 machines, for 18 hours."""


async def runs_since(job_cache: JobCache, attrs: JobAttributes, since_us: int, now_us: int) -> list[RunSummary]:
    """The runs of a job due since `since_us`, and maybe some earlier ones, newest first. Older runs have no `parts`."""
    newest = job_cache.runs(attrs, now_us)
    if sum(len(run.parts) for run in newest) < RUNS_MAX or newest[-1].due_us < since_us:
        return newest
    known = job_cache.older.get(attrs.job.name, attrs.uid)
    at = _place_of(known.runs[0], newest) if known and known.since_us <= since_us else None
    if known is None or at is None:
        found = await _read(job_cache, attrs, since_us, now_us)
        begin = _place_of(newest[len(newest) // 2], found)
        if begin is not None and not any(run.status in OPEN for run in found[begin:]):
            job_cache.older.put(attrs.job.name, attrs.uid, Older(found[begin:], since_us))
        return job_cache.checked(attrs, _with_resolved(found))
    # A run that was retried much later is in both lists.
    whole = {run.run_id for run in known.runs if run.status not in FAILURES}
    found = [*(run for run in newest[:at] if run.run_id not in whole), *known.runs]
    return job_cache.checked(attrs, _with_resolved(found))


def _place_of(wanted: RunSummary, runs: Iterable[RunSummary]) -> int | None:
    return next((at for at, run in enumerate(runs) if run.run_id == wanted.run_id), None)


async def _read(job_cache: JobCache, attrs: JobAttributes, since_us: int, now_us: int) -> list[RunSummary]:
    """The runs of a job, without their parts. A record of several ticks keeps its part, which has the reason."""
    found: list[RunSummary] = []
    page: list[Execution] = []
    rest: list[Execution] = []
    complete_from = job_cache.service.tables.complete_from(attrs.uid)
    async for offset in paced(range(0, READ_MAX, RUNS_MAX)):
        known = {execution.id for execution in page}  # new executions shift the offsets, so some are read twice
        page = job_cache.executions(attrs, offset)
        is_last = len(page) < RUNS_MAX or page[-1].scheduled_wall_us < since_us
        whole, rest = _whole([*rest, *(execution for execution in page if execution.id not in known)], is_last=is_last)
        found += (run if run.until_us else replace(run, parts=()) for run in runs_of(whole, now_us, complete_from))
        if is_last:
            break
    return found


def _whole(executions: list[Execution], *, is_last: bool) -> tuple[list[Execution], list[Execution]]:
    """Splits executions into those of completely read runs and the rest. The first attempt of a run is read last."""
    if is_last or not executions:
        return executions, []
    whole = {execution.run_id for execution in executions if execution.attempt == 1} - {executions[-1].run_id}
    return [execution for execution in executions if execution.run_id in whole], [
        execution for execution in executions if execution.run_id not in whole
    ]


def _with_resolved(runs: Iterable[RunSummary]) -> Iterator[RunSummary]:
    """Marks each failed run as resolved if a later run succeeded. `runs`: newest first."""
    succeeded_since = False
    for run in runs:
        yield replace(run, resolved=True) if succeeded_since and run.status in FAILURES else run
        succeeded_since = succeeded_since or (run.status == "success" and not run.is_backfill)
