"""Operations on periods of time, and the margins that a cluster needs.

A rule that demands something uses the periods in which an obstacle was *possible*. A rule that forbids something uses
those in which it was *certain*.
"""

from __future__ import annotations

from collections.abc import Iterable

from tests.simulation.outcomes.check.timeline import Span
from tests.simulation.outcomes.clock import SPEEDUP

DETECTION = 10
"""The seconds after which the cluster knows that a machine is offline."""

RECOVERY = 8
"""The seconds after which a machine that has returned, or a new leader, is at work."""

MINUTE = 60 // SPEEDUP
"""A minute of the manual."""


def padded(spans: Iterable[Span], after: float, before: float = 0) -> list[Span]:
    return [Span(one.start - before, one.end + after) for one in spans]


def merged(spans: Iterable[Span], gap: float = 0) -> list[Span]:
    """Join the spans that overlap, or have at most this gap between them."""
    joined: list[Span] = []
    for one in sorted(spans):
        if joined and one.start <= joined[-1].end + gap:
            joined[-1] = Span(joined[-1].start, max(one.end, joined[-1].end))
        else:
            joined.append(one)
    return joined


def surrounded(span: Span, others: Iterable[Span]) -> bool:
    return any(one.surrounds(span) for one in others)
