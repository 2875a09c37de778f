"""Advice on monitors."""

from __future__ import annotations

from meshcron.domain.model import Job
from meshcron.formats.api_constants import CREATE_PING_URL, NO_PING_URL
from meshcron.service.advice.remedies import Advice
from meshcron.service.service import Service


def misleading_events(job: Job) -> list[str]:
    """Warnings for a monitor whose `notify` does not do to a missing ping what it suggests."""
    if not (job.is_monitor and (rule := job.notify)):
        return []
    if rule.on is not None and "missed" not in rule.on:
        never_late = "a monitor is never late, so a missing ping notifies nobody. Use the event missed, and set grace"
        return [never_late] if "late" in rule.on else []
    at_once = "notify.after counts only failures, so the first missing ping notifies. To wait longer, raise grace"
    return [at_once] if rule.after > 1 else []


def no_ping_url(service: Service, job: Job) -> list[Advice]:
    """A warning for a monitor that cannot receive pings yet."""
    stored = service.catalog.named(job.name) if job.is_monitor else None
    has_url = stored is not None and service.catalog.ping_url_created_us(stored.uid)
    advice = Advice("executor", NO_PING_URL, (CREATE_PING_URL.format(name=job.name),))
    return [advice] if job.is_monitor and not has_url else []
