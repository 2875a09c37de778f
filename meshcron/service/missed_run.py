"""Finds the run that a job has missed among its problems."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from meshcron.domain.health import Problem
from meshcron.domain.model import Status


class MissedRun(Struct, frozen=True):
    """A run that did not start on some or all of its machines, for a reason that causes a `missed` notification."""

    run_id: str
    due_us: int
    """The scheduled time. If one record covers several times, this is the last."""
    agents: tuple[str, ...]
    """The machines that missed it. Empty if it was never assigned."""
    reason: str
    """The stored reason."""


def missed_run(problems: Iterable[Problem]) -> MissedRun | None:
    """The newest missed run among the problems of a job. A lost one counts as a failure."""
    missed = [problem for problem in problems if problem.status == Status.SKIPPED]
    if (newest := max(missed, key=lambda problem: problem.due_wall_us, default=None)) is None:
        return None
    agents = sorted({problem.machine for problem in missed if problem.machine and problem.run_id == newest.run_id})
    return MissedRun(newest.run_id, newest.due_wall_us, tuple(agents), newest.reason)
