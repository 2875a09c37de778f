"""Advice on the events of a job, which replace those of its receivers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from meshcron.domain.event_types import DEFAULT_EVENTS, EventType
from meshcron.domain.model import Job
from meshcron.domain.notices import Receiver
from meshcron.domain.subscriptions import subscriptions_of
from meshcron.service.advice.machines import listed
from meshcron.service.advice.remedies import Advice

ALERTS: Mapping[EventType, str] = {"failure": "fails", "missed": "misses a run or is overdue"}
"""The events that a user relies on, each with what the job does."""


def lost_alerts(job: Job, receivers: Mapping[str, Receiver]) -> Iterator[Advice]:
    """A warning if the events of a job leave out an alert that one of its receivers would get otherwise."""
    if job.notify is None or (own := job.notify.on) is None:
        return
    omitted = {
        subscription.name: set(subscription.receiver.on).difference(own)
        for subscription in subscriptions_of(receivers, job)
    }
    if not (names := [name for name, events in omitted.items() if not events.isdisjoint(ALERTS)]):
        return
    restored = [event for event in DEFAULT_EVENTS if any(event in omitted[name] for name in names)]
    when = " or ".join(ALERTS[event] for event in restored if event in ALERTS)
    text = f'the events of "{job.name}" replace those of {listed(names)}, so no alert is sent when it {when}'
    yield Advice("notify", text, ({"notify.on": [*own, *restored]},))
