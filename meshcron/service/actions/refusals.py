"""Refuses a write that is known to stop or double work unasked, or to select nothing.

The actions call these checks before they store anything, so they hold for the API and the pages alike.
"""

from __future__ import annotations

import shlex

from msgspec.structs import replace

from meshcron.domain.model import HOST_TAG, Job
from meshcron.domain.pauses import Paused
from meshcron.domain.tag_words import machine_of
from meshcron.errors import InvalidRequest
from meshcron.service.advice.machines import unknown_needs, unmatched_tags
from meshcron.service.cluster_views import LEFT, MemberView
from meshcron.service.job_metadata import is_managed, line_of, source_of
from meshcron.service.schema.bodies import printable
from meshcron.service.service import Service


def refuse_stopping_edit(service: Service, job: Job) -> None:
    """Raises InvalidRequest if an edit leaves a job that could run without machines or times. A new job may wait."""
    if not job.disabled and (stored := service.catalog.named(job.name)):
        _refuse_missing_machines(service, stored.job, job)
        _refuse_total_blackout(service, stored.job, job)


def _refuse_total_blackout(service: Service, stored: Job, job: Job) -> None:
    has_other_times = (job.blackout, job.schedule, job.timezone) != (stored.blackout, stored.schedule, stored.timezone)
    is_blacked_out = service.schedules.is_blacked_out
    if job.blackout and has_other_times and is_blacked_out(job) and not (stored.blackout and is_blacked_out(stored)):
        remedy = "change the schedule or the blackouts, or disable the job"
        raise InvalidRequest("blackout", "would cover all scheduled times of the job", remedy)


def _refuse_missing_machines(service: Service, stored: Job, job: Job) -> None:
    if (job.tags, job.needs) == (stored.tags, stored.needs):
        return
    members = _members(service)
    if (problems := _missing_machines(job, members)) and not _missing_machines(stored, members):
        field, problem = problems[0]
        remedy = "correct it, or disable the job until such a machine has joined"
        raise InvalidRequest(field, f"cannot have this value: {problem}", remedy)


def _missing_machines(job: Job, members: list[MemberView]) -> list[tuple[str, str]]:
    """The field and the description of each problem."""
    problems = [("tags", advice.text) for advice in unmatched_tags(job, members)]
    return problems + [("needs", text) for text in unknown_needs(job, members)]


def refuse_unused_tag(service: Service, tag: str) -> None:
    """Raises InvalidRequest if the pause of a tag would apply to no machine."""
    if not any(Paused(tag).selects(member.tags, member.facts) for member in _members(service)):
        why = f"no machine is named {name}" if (name := machine_of(tag)) else f"no machine has {tag}"
        raise InvalidRequest("tag", printable(why), '"meshcron members" shows their names and tags')


def _members(service: Service) -> list[MemberView]:
    """The name of a member is known even if it has not reported its host attributes."""
    members = (member for member in service.cluster.member_views() if member.status != LEFT)
    return [replace(member, facts={HOST_TAG: member.name} | member.facts) for member in members]


def refuse_undone_take_over(stored: Job, job: Job) -> None:
    """Raises InvalidRequest if a file disables or enables a job from a crontab.

    A file that precedes a take-over would stop the command, and one that precedes a give-back would double it.
    """
    if job.disabled == stored.disabled or not line_of(stored):
        return
    if job.disabled:
        why = "would disable a job from a crontab. If meshcron has taken over its line, nothing runs the command"
        remedy = 'remove the key disabled, or run "meshcron disable" for the job first'
    else:
        why = "would enable a job from a crontab. If cron has its line, the command runs twice"
        remedy = 'write disabled: true, or run "meshcron import crontab --take-over" or "meshcron enable" first'
    raise InvalidRequest("disabled", why, remedy)


def refuse_other_source(stored: Job, source: str) -> None:
    """Raises InvalidRequest if `source` would replace a job that the files of another source define."""
    owner = source_of(stored)
    if is_managed(stored) and source not in {"", owner}:
        remedy = f"choose another name, or use --source {shlex.quote(owner)} if it is the same job"
        raise InvalidRequest("name", f'would replace a job of the source "{owner}"', remedy)
