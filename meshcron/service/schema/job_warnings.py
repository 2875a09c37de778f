"""Warnings about jobs that are valid, but probably not what the user meant."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from msgspec.structs import replace

from meshcron.domain.commands import JobView
from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.health import has_age_limit
from meshcron.domain.job_fields import FIELDS, default_of
from meshcron.domain.model import Job, Status, has_tags, without_counts
from meshcron.domain.notices import is_sometimes_offline
from meshcron.domain.pauses import time_words
from meshcron.formats.api_constants import NO_PING_URL
from meshcron.service.cluster_views import LEFT, MemberView
from meshcron.service.job_metadata import is_managed
from meshcron.service.schema import forms, http_jobs
from meshcron.service.schema.bodies import JsonObject, printable
from meshcron.service.service import Service
from meshcron.text import tag_warning, wake_warning
from meshcron.text.durations import short, typed_format

TAGS_CHARS_MAX = 500
"""The most characters of a list of tags in a warning."""

GAP_TICKS = 32
GAP_PROBE_US = 5 * HOUR_US
"""How many scheduled times are searched for the longest gap, and the step in which the rest of a week is probed."""


def warnings(service: Service, body: JsonObject, job: Job) -> list[str]:
    """Warnings for input that is accepted but is probably a mistake."""
    messages = [f"{key} {message}" for key, message in forms.unknown_keys(body).items()]
    if body.keys() - {"paused_until"}:  # apply keeps a pause, and a pause skips dispatched runs
        messages += managed_by_apply(job) + dispatched_runs(service, job)
    messages += no_ping_url(service, job) + overdue_too_soon(service, job)
    return messages + likely_mistakes(job, service.cluster.member_views() if job.tags or job.has_conditions else ())


def dropped_fields(body: JsonObject, old: Job, new: Job) -> list[str]:
    """A warning if replacing a job has reset fields that the request omits, as a client for Dkron does."""
    changed = (one for one in FIELDS if getattr(old, one.attribute) != getattr(new, one.attribute) == default_of(one))
    keys = ", ".join(one.key for one in changed if one.key not in body)
    return [f"the job was replaced as a whole, so it has lost the fields that were not given: {keys}"] if keys else []


def likely_mistakes(job: Job, members: Sequence[MemberView]) -> list[str]:
    """The warnings about a job's definition, however it was written."""
    about_machines = (no_agent(job, members) if job.tags else []) + _unknown_needs(job, members)
    about_machines += _woken_voters(job, members) if job.wake else []
    about_fields = forms.without_effect(job) + _monitor_events(job) + http_jobs.literal_credentials(job)
    return about_fields + about_machines + sole_voter(job, members)


def _monitor_events(job: Job) -> list[str]:
    """Warnings for a monitor whose `notify` does not do to a missing ping what it suggests."""
    if not (job.is_monitor and (rule := job.notify)):
        return []
    if rule.on is not None and "missed" not in rule.on:
        never_late = "a monitor is never late, so a missing ping notifies nobody. Use the event missed, and set grace"
        return [never_late] if "late" in rule.on else []
    at_once = "notify.after counts only failures, so the first missing ping notifies. To wait longer, raise grace"
    return [at_once] if rule.after > 1 else []


def _unknown_needs(job: Job, members: Sequence[MemberView]) -> list[str]:
    known = sorted(member.name for member in members if member.status != LEFT) if job.needs else []
    if not (unknown := [name for name in job.needs if name not in known]):
        return []
    asked, there = (printable(", ".join(names), TAGS_CHARS_MAX) for names in (unknown, known))
    return [f"no machine is named {asked}, so the job's runs will wait in vain. The machines are {there}"]


def _woken_voters(job: Job, members: Sequence[MemberView]) -> list[str]:
    wanted = without_counts(job.tags)
    machines = [
        wake_warning.Machine(
            one.name, has_tags(wanted, one.tags, one.facts), one.voter, one.can_vote, is_sometimes_offline(one.facts)
        )
        for one in members
    ]
    woken = wake_warning.woken_voters(job.needs, machines)
    return [f"{wake_warning.message(job.name, name)}; {remedy}" for name, remedy in woken.items()]


def sole_voter(job: Job, members: Sequence[MemberView], names: Sequence[str] = ()) -> list[str]:
    """A warning if a job reboots the only voter. `names` are its machines, if they were chosen by name."""
    voters = [member for member in members if member.voter] if job.reboots else []
    if len(voters) != 1:
        return []
    [voter] = voters
    is_named = voter.name in names or voter.node_id in names
    is_target = is_named if names else has_tags(without_counts(job.tags), voter.tags, voter.facts)
    warning = f"{voter.name} is the only voter, so it reboots last, and only standalone jobs start until it is back"
    return [warning] if is_target else []


def dispatched_runs(service: Service, job: Job) -> list[str]:
    """A warning if runs that have not started were already sent to their machines with another definition."""
    catalog = service.catalog
    stored = None if job.disabled else catalog.named(job.name)
    armed = (catalog.open[id_] for id_ in stored.open_ids) if stored else ()
    outdated = [
        one
        for one in armed
        if one.status is Status.ARMED
        and not (one.stop or one.is_check)
        and catalog.definition(one.uid, one.revision) != job
    ]
    if not outdated:
        return []
    count, last = len({one.run_id for one in outdated}), time_words(max(one.scheduled_wall_us for one in outdated))
    if count == 1:
        return [f"the run at {last} was already dispatched, so it starts with the previous definition"]
    return [f"{count} runs up to {last} were already dispatched, so they start with the previous definition"]


def no_ping_url(service: Service, job: Job) -> list[str]:
    """A warning for a monitor that cannot receive pings yet."""
    stored = service.catalog.named(job.name) if job.is_monitor else None
    has_url = stored is not None and service.catalog.ping_url_created_us(stored.uid)
    return [NO_PING_URL.format(name=job.name)] if job.is_monitor and not has_url else []


def overdue_too_soon(service: Service, job: Job) -> list[str]:
    """A warning if a job reaches its `overdue_after` between two successful runs. Parents may start a job any time."""
    gap_us = _longest_gap_us(service, job) if has_age_limit(job) and not job.parent_jobs else 0
    if not 0 < job.overdue_after_us <= gap_us:
        return []
    limit, gap = typed_format(job.overdue_after_us), short(gap_us)
    effect = "the job will be reported as overdue even if every run succeeds"
    return [f"overdue_after is {limit}, but the schedule has a gap of at least {gap}, so {effect}. Use a longer time"]


def _longest_gap_us(service: Service, job: Job) -> int:
    """A lower bound of the longest time between two runs. Probes find the nights and weekends of a frequent job."""
    ticks = service.schedules.coming_of(job, GAP_TICKS)
    gaps_us = [after - before for before, after in pairwise(ticks)]
    if len(ticks) == GAP_TICKS:
        for at_us in range(ticks[-1], ticks[0] + 8 * DAY_US, GAP_PROBE_US):
            following = service.schedules.coming_of(replace(job, starts_at_wall_us=at_us), 1)
            gaps_us += [tick - at_us for tick in following]
    return max(gaps_us, default=0)


def paused_cluster(service: Service) -> list[str]:
    """A warning for a job that is created while the whole cluster is paused."""
    whole, _ = service.pauses()
    return ['all schedules are paused: its runs are skipped until the pause ends ("meshcron resume")'] if whole else []


def managed_by_apply(job: Job) -> list[str]:
    """A warning for a direct change to a job that `meshcron apply` created."""
    if not is_managed(job):
        return []
    return [f'"{job.name}" comes from a file: the next "meshcron apply" resets it. Change the file too']


def managed_children(service: Service, view: JobView) -> list[str]:
    """Warnings for the children of a renamed job whose files still have its old name."""
    return [
        f'"{child.job.name}" comes from a file: change its parent_jobs there to "{view.job.name}"'
        for child in service.jobs(view.dependents)
        if is_managed(child.job)
    ]


def no_agent(job: Job, members: Sequence[MemberView]) -> list[str]:
    """A warning if no member has the tags of a job. It lists the existing tags."""
    wanted = without_counts(job.tags)
    present = [member for member in members if member.status != LEFT]
    if any(has_tags(wanted, member.tags, member.facts) for member in present):
        return []
    known = sorted({f"{key}={value}" for member in present for key, value in member.tags.items()})
    asked = printable(", ".join(f"{key}={value}" for key, value in wanted.items()), TAGS_CHARS_MAX)
    return [tag_warning.message("the job", asked, printable(", ".join(known), TAGS_CHARS_MAX))]
