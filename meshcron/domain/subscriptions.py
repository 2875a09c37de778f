"""Determines the receivers of a job."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.event_types import DEFAULT_EVENTS, EventType
from meshcron.domain.model import Job
from meshcron.domain.notices import Receiver

NO_MAIL = frozenset({"", "/dev/null"})
"""The values of MAILTO that discard the output."""


class Subscription(Struct, frozen=True):
    """A receiver of a job's notifications, with the subscribed event types and an optional address override."""

    name: str
    receiver: Receiver
    on: tuple[EventType, ...]
    to: str
    duplicates: frozenset[EventType] = frozenset()
    """The events of which no notice is queued, because `to` gets them as the address of a receiver."""


def subscriptions_of(receivers: Mapping[str, Receiver], job: Job, *, with_owner: bool = True) -> list[Subscription]:
    """Return the subscriptions of a job. Ad hoc commands have none, because the user is watching the result.

    A rollout is the exception: it takes long, and may reboot the machine at which the user is sitting.
    """
    if not job.listed and not job.is_rollout:
        return []
    named, own = (job.notify.to, job.notify.on) if job.notify else (None, None)
    found: list[Subscription] = []
    for name in sorted(receivers) if named is None else dict.fromkeys(named):
        receiver = receivers.get(name)
        if receiver is None or (named is None and not receiver.every_job):
            continue
        to = job.owner_email if receiver.kind == "mail" and not receiver.to else ""
        if to or receiver.to:
            found.append(Subscription(name, receiver, receiver.on if own is None else own, to))
    if not (with_owner and job.owner_email):
        return found
    if own is None:
        own = DEFAULT_EVENTS if (job.env or {}).get("MAILTO", "") in NO_MAIL else (*DEFAULT_EVENTS, "output")
    if unaddressed := [subscription for subscription in found if subscription.to]:
        # One subscription for all events, so that a failure with output stays one notice.
        first, sent = unaddressed[0], {event for subscription in unaddressed for event in subscription.on}
        found[found.index(first)] = replace(first, on=(*first.on, *(event for event in own if event not in sent)))
        return found
    return [*found, *_of_owner(job.owner_email, own, [mail for mail in found if mail.receiver.kind == "mail"])]


def _of_owner(owner_email: str, on: tuple[EventType, ...], mails: list[Subscription]) -> Iterator[Subscription]:
    """Mail each address through the first receiver that can reach it. A named server does not know local users."""
    groups = defaultdict[tuple[int, frozenset[EventType]], list[str]](list)
    for address in dict.fromkeys(map(str.strip, owner_email.split(","))):
        able = [at for at, mail in enumerate(mails) if not (mail.receiver.server and address.endswith("@localhost"))]
        sent = (event for mail in mails if mailboxes(address) <= mailboxes(mail.receiver.to) for event in mail.on)
        if able:
            groups[able[0], frozenset(sent)].append(address)
    for (at, duplicates), addresses in groups.items():  # the summary counts a run once, for the receiver itself
        yield Subscription(mails[at].name, replace(mails[at].receiver, digest=""), on, ",".join(addresses), duplicates)


def mailboxes(recipients: str) -> set[str]:
    """The addresses in a list such as `root@localhost, Ops <Ops@example.org>`, in a form that can be compared."""
    bare = re.sub(r'(?:"[^"]*"|[^,"<])*<([^>]*)>', r"\1", recipients.lower())
    return {address.strip().removesuffix("@localhost") for address in bare.split(",")}
