"""Determines the receivers of a job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import Struct

from meshcron.domain.event_types import EventType
from meshcron.domain.model import Job
from meshcron.domain.notices import Receiver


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
