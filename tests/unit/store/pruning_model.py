"""The rule of `DropHistory` in plain Python, for the fake disk and as a reference for the SQL."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from meshcron.domain.model import Execution, Status
from meshcron.domain.results import FAILURES
from meshcron.formats.rows import DropHistory


def _ended_us(one: Execution) -> int:
    return one.finished_wall_us or one.scheduled_wall_us


def pruned_by(drop: DropHistory, executions: Iterable[Execution]) -> list[Execution]:
    """The executions that a row deletes."""
    final = [one for one in executions if one.uid == drop.uid and one.status.final]
    final.sort(key=lambda one: (one.index, one.id), reverse=True)
    live = [one for one in final if not one.is_backfill]
    kept = _failed_runs(live, drop.before_wall_us)[: drop.keep_failed_runs]
    kept += [one.run_id for one in live[:1] if drop.keep_last_run]
    return [
        one
        for at, one in enumerate(final)
        if (at >= drop.keep_newest or _ended_us(one) < drop.before_wall_us) and one.run_id not in kept
    ]


def _failed_runs(final: list[Execution], since_wall_us: int) -> list[str]:
    """The ids of the runs that have failed since then, newest first."""
    runs = defaultdict[str, list[Execution]](list)
    for one in final:
        runs[one.run_id].append(one)
    found = []
    for run_id, run in runs.items():
        failures = [one for one in run if one.status in FAILURES]
        retries = [one for one in run if one.trigger == "retry" and one.status is not Status.SKIPPED]
        if len(failures) > len(retries) and max(map(_ended_us, failures)) >= since_wall_us:
            found.append((failures[0].index, run_id))
    return [run_id for _, run_id in sorted(found, reverse=True)]
