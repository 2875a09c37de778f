"""Adds the jobs that need attention to a daily summary, which otherwise only counts the runs of the day."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from meshcron.containment import attempt, not_shown
from meshcron.domain.notices import NAMES_MAX, Message
from meshcron.domain.subscriptions import subscriptions_of
from meshcron.service.health.status import JobStatus, Statuses
from meshcron.service.health.words import WORDS
from meshcron.service.service import Service


def with_statuses(service: Service, message: Message, time: Callable[[int], str]) -> Message:
    """A summary with the status of those of its receiver's jobs that need attention. `time` formats a wall time."""
    catalog = service.catalog
    if message.notices[0].event != "digest" or not catalog.health.is_derived:
        return message
    statuses = Statuses(catalog, service.cluster.member_views(), service.cluster.cluster_wall_us())
    receivers, records = service.receivers(), catalog.health.by_job
    uids = {uid for uid in records if any(record.problems or record.overdue for record in records[uid].values())}
    uids.update(
        catalog.health.suspensions, (attrs.uid for attrs in service.all_job_attributes() if attrs.job.paused_by)
    )
    jobs = filter(None, (catalog.named(service.job_name(uid)) for uid in uids))
    troubled = [
        (WORDS.index(status.status), attrs.job.name, status)
        for attrs in jobs
        if any(subscription.name == message.receiver for subscription in subscriptions_of(receivers, attrs.job))
        and (status := statuses.of(attrs)).needs_attention
    ]
    troubled.sort(key=lambda item: item[:2])
    lines = tuple(_line(name, status, time) for _, name, status in troubled[:NAMES_MAX])
    return replace(message, attention=lines, attention_count=len(troubled))


def _line(name: str, status: JobStatus, time: Callable[[int], str]) -> str:
    errors: dict[str, str] = {}
    reason = attempt(errors, name, status.reason, time)
    return f"{name}: {reason or f'{status.status}. Its details {not_shown(errors[name])}.'}"
