"""Determines the receivers of a job, and which results of an execution cause a notification."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Literal

from msgspec import Struct

from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.notices import EventType, Receiver
from meshcron.domain.reasons import Reason, prefix_reason_of, reason_of
from meshcron.formats.protocol import Change

UNINTENDED = frozenset(
    {
        Reason.AGENT_DOWN,
        Reason.NO_MATCHING_AGENT,
        Reason.NOT_A_MEMBER,
        Reason.MISSED,
        Reason.CLUSTER_RECOVERED,
        Reason.LATE,
        Reason.LOCK,
        Reason.CONDITION,
    }
)
"""The skip reasons that cause a notification. All other skips are the intended effect of a setting or a request."""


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
    """Return the kind of problem that a finished execution represents: `failure` or `missed`.

    Returns an empty string if the execution succeeded, or was stopped or skipped on purpose.
    """
    if final.status in {Status.FAILED, Status.TIMEOUT}:
        return "failure"
    if final.status is Status.LOST:
        return "failure" if final.started_wall_us else "missed"
    classify = reason_of if protocol >= Change.EXACT_REASONS else prefix_reason_of
    if final.status is Status.SKIPPED and classify(final.reason) in UNINTENDED:
        return "failure" if final.trigger == "retry" else "missed"  # a retry implies an earlier failure
    return ""


def wants(state: State, job: Job, occasion: EventType) -> bool:
    """Whether any receiver subscribes to this event type for a job."""
    return any(occasion in one.on for one in subscriptions_of(state.receivers, job))
