"""Finds the machines that a job names but the cluster does not have, as happens after a machine was renamed."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.model import named_machines
from meshcron.domain.notices import Message, Notice
from meshcron.service.service import Service


def with_unknown_machines(service: Service, message: Message) -> Message:
    """A message whose notices of missed runs list those names."""
    if not any(notice.event == "missed" for notice in message.notices):
        return message
    known = {member.name for member in service.cluster.member_views()}

    def completed(notice: Notice) -> Notice:
        stored = service.catalog.named(notice.job) if notice.event == "missed" else None
        named = named_machines(stored.job.tags, stored.job.needs) if stored else set()
        return replace(notice, unknown_machines=tuple(sorted(named - known)))

    return replace(message, notices=tuple(map(completed, message.notices)))
