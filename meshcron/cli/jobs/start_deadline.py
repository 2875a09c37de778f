"""The start deadline that `add` and `set` send if the user gives none."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs.jobs import LEFT, Job
from meshcron.domain import model
from meshcron.domain.constants import DEFAULT_START_DEADLINE_US
from meshcron.domain.job_fields import BLANK_JOB
from meshcron.domain.period_deadlines import Machine, edited_deadline_us, new_deadline_us, period_us
from meshcron.text import durations

DECIDING_KEYS = frozenset({"schedule", "tags", "reboots", "catch_up", "executor", "container", "on_parent"})
"""The fields on which the choice depends."""


def of_new_job(client: Client, job: Job) -> Job:
    """The field to add to a new job, if any."""
    if "start_deadline" in job or not period_us(job["schedule"]):
        return {}
    return _field(new_deadline_us(_deciding(job), _machines(client)), DEFAULT_START_DEADLINE_US)


def of_edited_job(client: Client, stored: Job, edited: Job) -> Job:
    """The field to add to the changes that turn `stored` into `edited`, if any."""
    old_us = period_us(stored["schedule"])
    if not old_us or durations.microseconds(stored.get("start_deadline", "")) != old_us:
        return {}
    old = replace(_deciding(stored), start_deadline_us=old_us)
    return _field(edited_deadline_us(old, _deciding(edited), _machines(client)), old_us)


def print_chosen(screen: Screen, chosen: Job) -> None:
    """Name a deadline that the user has not typed."""
    if chosen:
        screen.line(f"A missed run starts up to {chosen['start_deadline']} late (use --start-deadline to change that)")


def _field(deadline_us: int, current_us: int) -> Job:
    return {} if deadline_us == current_us else {"start_deadline": durations.typed_format(deadline_us)}


def _deciding(job: Job) -> model.Job:
    return replace(BLANK_JOB, **{key: job[key] for key in DECIDING_KEYS if job.get(key)})


def _machines(client: Client) -> list[Machine]:
    members = client.get(url_path("members"))
    return [(member["Tags"], member["facts"]) for member in members if member["Status"] != LEFT]
