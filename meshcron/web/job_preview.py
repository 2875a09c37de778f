"""The preview beside the job form: when and where the job would run."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import OS_TAG, Job
from meshcron.errors import InvalidRequest
from meshcron.service.cluster_views import ALIVE, MemberView, fitting
from meshcron.service.schema import fields, forms, job_times
from meshcron.service.service import Service
from meshcron.service.sources import Explained
from meshcron.web.widgets import where
from meshcron.web.widgets.job_fields import (
    ALL,
    INPUTS,
    ON,
    TRUE,
    UNANSWERED,
    Texts,
    json_value,
    wanted_tags,
)
from meshcron.web.widgets.text import Times
from meshcron.zones import ZoneInfo

NEXT_RUNS_SHOWN = 5

MACHINES_SHOWN = 30

SHIFTING_KEYS = ("blackout", "skip", "weeks", "jitter", "starts_at", "expires_at")
"""The fields that skip or delay the runs of a schedule."""


class Preview(Struct, frozen=True):
    """When and where the job would run."""

    explained: Explained | None
    times: Times
    """In the time zone of the job."""
    placement: str
    """Empty if the tags are invalid."""
    machines: list[tuple[MemberView, bool]]
    """Each online machine, and whether it has the tags."""
    more: int


def preview(service: Service, texts: Texts, job: Job, now_us: int, errors: list[InvalidRequest]) -> Preview:
    """Builds the preview, and adds errors in the schedule or the tags to `errors`."""
    explained, placement, members = None, "", where.available(service.cluster.member_views())
    matching: list[MemberView] = []
    try:
        explained = _explained(service, texts, job)
    except InvalidRequest as error:
        errors.append(error)
    try:
        tags = fields.tags(wanted_tags(texts, job, systems(service)), "tags")
        matching, placement = fitting(tags, members), f"Runs {where.found(replace(job, tags=tags), members)}"
        if matching and len(members) == 1 and texts[ON] == ALL and not (tags or job.on_parent or job.is_monitor):
            placement += ", and on each machine that joins"
    except InvalidRequest as error:
        errors.append(error)
    if placement and matching and texts[ON] == UNANSWERED:
        placement = "Matching machines"
    online = [(member, member in matching) for member in members if member.status == ALIVE]
    online.sort(key=lambda pair: not pair[1])
    zone = ZoneInfo(explained.timezone) if explained and explained.timezone else None
    times = Times(now_us, zone)
    return Preview(explained, times, placement, online[:MACHINES_SHOWN], len(online) - MACHINES_SHOWN)


def _explained(service: Service, texts: Texts, job: Job) -> Explained | None:
    """The schedule in words and its next runs, or None without a schedule. Raises InvalidRequest."""
    if not texts["schedule"]:
        return None
    zone = fields.timezone(texts["timezone"], "timezone")
    schedule, _ = job_times.exact_schedule(fields.line()(texts["schedule"], "schedule"), zone)
    days = texts["crontab_days"] == TRUE
    seed = texts["schedule_seed"] or texts["name"]
    explained = service.schedules.explain(schedule, zone, seed, NEXT_RUNS_SHOWN, crontab_days=days)
    if not any(texts[key] for key in SHIFTING_KEYS):
        return explained
    job = replace(job, name=texts["name"], schedule=schedule, timezone=zone, crontab_days=days)
    job = forms.with_fields(job, {key: json_value(INPUTS[key], texts[key]) for key in SHIFTING_KEYS})
    return replace(explained, next_wall_us=service.schedules.coming_of(job, NEXT_RUNS_SHOWN))


def systems(service: Service) -> list[str]:
    """The operating system of each machine."""
    return [member.facts[OS_TAG] for member in service.cluster.member_views() if OS_TAG in member.facts]
