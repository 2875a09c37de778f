"""Determines the receivers of a job, and which results of an execution cause a notification."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Literal

from msgspec import Struct

from meshcron.core.catalog.state.state import State
from meshcron.domain import results
from meshcron.domain.model import Execution, Job
from meshcron.domain.notices import EventType, Receiver
from meshcron.domain.reasons import prefix_reason_of, reason_of
from meshcron.formats.protocol import Change


class Subscription(Struct, frozen=True):
    """A receiver of a job's notifications, with the subscribed event types and an optional address override."""

    name: str
    receiver: Receiver
    on: tuple[EventType, ...]
    to: str


def subscriptions_of(receivers: Mapping[str, Receiver], job: Job) -> Iterator[Subscription]:
    """Yield the subscriptions of a job. Ad hoc commands have none, because the user is watching the result.

    A rollout is the exception: it takes long, and may reboot the machine at which the user is sitting.
    """
    if not job.listed and not job.is_rollout:
        return
    rule = job.notify
    named = rule.to if rule else None
    names = sorted(receivers) if named is None else dict.fromkeys(named)
    for name in names:
        receiver = receivers.get(name)
        if receiver is None or (named is None and not receiver.every_job):
            continue
        to = job.owner_email if receiver.kind == "mail" and not receiver.to else ""
        if to or receiver.to:
            yield Subscription(name, receiver, receiver.on if rule is None or rule.on is None else rule.on, to)


def problem_of(final: Execution, protocol: int) -> Literal["failure", "missed", ""]:
    """Return the kind of problem that a finished execution represents, as this protocol version reads its reason."""
    return results.problem_of(final, reason_of if protocol >= Change.EXACT_REASONS else prefix_reason_of)


def wants(state: State, job: Job, event: EventType) -> bool:
    """Whether any receiver subscribes to this event type for a job."""
    return any(event in one.on for one in subscriptions_of(state.receivers, job))
