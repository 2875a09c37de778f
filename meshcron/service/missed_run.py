"""Finds the run that a job has missed, unless a later run has taken its place."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct

from meshcron.cache import Cache
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import problem_of
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

READ_MAX = 500
"""How many executions of a job are searched: the 100 runs that a job keeps by default, on five machines."""

KNOWN_MAX = 100_000
"""How many results are cached. Each takes about 300 bytes."""


class MissedRun(Struct, frozen=True):
    """A run that did not start on some or all of its machines, for a reason that causes a `missed` notification."""

    run_id: str
    due_us: int
    """The scheduled time. If one record covers several times, this is the last."""
    agents: tuple[str, ...]
    """The machines that missed it. Empty if it was never assigned."""
    reason: str
    """The stored reason."""


class _Known(NamedTuple):
    attrs: JobAttributes
    recorded: int
    run: MissedRun | None


class MissedRuns:
    """Finds the missed run of each job. A job without one is read from the disk once, and again after a miss."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._known: Cache[int, _Known] = Cache(KNOWN_MAX)

    def of(self, attrs: JobAttributes) -> MissedRun | None:
        """The newest missed run of a job; None if there is none, or if the job has run since."""
        if not attrs.recorded:
            return None
        version = self._version(attrs)
        if known := self._cached(attrs, version):
            return known.run
        found, service = self._read(attrs.uid), self._service
        if not (found or any(version)) or service.tables.applied_index() >= service.index():  # else a write is pending
            self._known.put(attrs.uid, version, _Known(attrs, attrs.recorded, found))
        return found

    def is_known(self, attrs: JobAttributes) -> bool:
        """Whether `of` needs no disk access for this job."""
        return not attrs.recorded or self._cached(attrs, self._version(attrs)) is not None

    def _version(self, attrs: JobAttributes) -> tuple[int, int]:
        """Changes with each miss, and when a machine reports that a lost execution never started."""
        return self._service.cluster.run_counts(attrs.uid).missed_wall_us, attrs.error_count

    def _cached(self, attrs: JobAttributes, version: object) -> _Known | None:
        """The metrics do not count the misses in a snapshot, but a snapshot replaces the object `attrs`."""
        known = self._known.get(attrs.uid, version)
        is_valid = known and known.attrs is attrs and (known.run is None or known.recorded == attrs.recorded)
        return known if is_valid else None

    def _read(self, uid: int) -> MissedRun | None:
        history = self._service.history
        if not any(map(_is_missed, history(filters={"uid": uid, "status": Status.SKIPPED}, limit=READ_MAX))):
            return None
        return newest_missed(history(filters={"uid": uid}, limit=READ_MAX))


def newest_missed(executions: Iterable[Execution]) -> MissedRun | None:
    """The newest missed run among the executions of one job, which are sorted newest first.

    A later run takes the place of a missed run, whatever its result, except on the machines where it did not run.
    """
    runs: dict[str, list[Execution]] = {}
    for one in executions:
        runs.setdefault(one.run_id, []).append(one)
    absent: set[str] | None = None  # the machines that took part in none of the later runs; None = no later run
    for run in sorted(runs.values(), key=lambda run: -run[-1].index):
        missed = [one for one in run if _is_missed(one) and (absent is None or one.node_id in absent)]
        if missed := [one for one in missed if not _is_caught_up(one, run)]:
            first, agents = missed[0], sorted({one.agent for one in missed if one.agent})
            due_us = max(first.scheduled_wall_us, first.until_wall_us)
            return MissedRun(first.run_id, due_us, tuple(agents), first.reason)
        if ran := {one.node_id for one in run if one.status.final and one.status is not Status.SKIPPED}:
            others = {one.node_id for one in run} - ran
            absent = others if absent is None else absent & others
    return None


def _is_caught_up(skipped: Execution, run: Sequence[Execution]) -> bool:
    """Whether an execution that never started got another attempt. That may move if the run has only one machine."""
    is_alone = all(one.node_id == skipped.node_id for one in run if one.attempt == skipped.attempt)
    following = (one for one in run if one.attempt == skipped.attempt + 1 and one.trigger != "retry")
    return any(is_alone or one.node_id == skipped.node_id for one in following)


def _is_missed(one: Execution) -> bool:
    """A lost execution may also cause a `missed` notification, but it already counts as a failure."""
    return one.status is Status.SKIPPED and problem_of(one) == "missed"
