"""Determines which results of an execution cause a notification."""

from __future__ import annotations

from typing import Literal

from meshcron.core.catalog.state.state import State
from meshcron.domain import results
from meshcron.domain.model import Execution, Job
from meshcron.domain.notices import EventType
from meshcron.domain.reasons import prefix_reason_of, reason_of
from meshcron.domain.subscriptions import subscriptions_of
from meshcron.formats.protocol import Change


def problem_of(final: Execution, protocol: int) -> Literal["failure", "missed", ""]:
    """Return the kind of problem that a finished execution represents, as this protocol version reads its reason."""
    return results.problem_of(final, reason_of if protocol >= Change.EXACT_REASONS else prefix_reason_of)


def wants(state: State, job: Job, event: EventType) -> bool:
    """Whether any receiver subscribes to this event type for a job."""
    return any(event in subscription.on for subscription in subscriptions_of(state.receivers, job))
