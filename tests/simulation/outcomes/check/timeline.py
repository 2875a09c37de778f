"""What the user had asked for at each moment, and when the cluster was down."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from math import inf
from typing import NamedTuple

from tests.simulation.outcomes.record import Record, Request
from tests.simulation.outcomes.story import Options

SLACK = 4
"""Within this many seconds, the order of two events is open: a run is dispatched up to 3 seconds before it is due."""


class Span(NamedTuple):
    start: float
    end: float

    def touches(self, other: Span) -> bool:
        """Whether the two spans may overlap."""
        return self.start - SLACK <= other.end and other.start <= self.end + SLACK

    def surrounds(self, other: Span) -> bool:
        """Whether the other span is certainly inside this one."""
        return self.start + SLACK < other.start and other.end < self.end - SLACK


def moment(at: float) -> Span:
    return Span(at, at)


def touches_any(span: Span, others: Iterable[Span]) -> bool:
    return any(span.touches(one) for one in others)


def end_of_wait(start: float, obstacles: Iterable[Span]) -> float:
    """Return the first moment from `start` on that is free of obstacles."""
    for one in sorted(obstacles):
        if one.touches(moment(start)):
            start = max(start, one.end)
    return start


class Timeline:
    def __init__(self, record: Record) -> None:
        self.requests = [one for one in record.requests if not one.error]
        self.jobs = list(dict.fromkeys(one.job for one in self.requests if one.options is not None))
        self.outages = [Span(one.at, one.until + 1) for one in record.outages]
        """When no run could start. An agent needs a second to become the leader."""

    def edits(self, job: str) -> list[Request]:
        return [one for one in self.requests if one.job == job and one.options is not None]

    def options(self, job: str) -> Options:
        """Return a job's first options. Use `values` for those that stories edit."""
        return self.edits(job)[0].options

    def values(self, job: str, key: str) -> list[tuple[Span, object]]:
        """Return each value that an option has had, with its period."""
        changes: list[tuple[float, object]] = []
        for one in self.edits(job):
            if not changes or changes[-1][1] != one.options.get(key):
                changes.append((one.at, one.options.get(key)))
        return [(Span(start, end), value) for (start, value), (end, _) in pairwise([*changes, (inf, None)])]

    def disabled(self, job: str) -> list[Span]:
        return [span for span, is_disabled in self.values(job, "disabled") if is_disabled]

    def paused(self, job: str) -> list[Span]:
        """Return the pauses of a job and of the cluster. A new pause replaces the previous one of its target."""
        spans = []
        for target in (job, ""):
            pauses = [one for one in self.requests if one.action == "pause" and one.job == target]
            spans += [
                Span(one.at, min(one.time, new.at) if new else one.time) for one, new in pairwise([*pauses, None])
            ]
        return spans

    def blackouts(self, job: str) -> list[Span]:
        start = self.options(job).get("blackout")
        return [] if start is None else [Span(start, start + 60)]

    def noticed(self, at: float) -> float:
        """Return when the cluster could first know of an event."""
        return end_of_wait(at, self.outages)
