"""Generates jobs that combine many options, through the validation of the API. A seed starts at 08:00:00 UTC."""

from __future__ import annotations

import json
from itertools import combinations
from random import Random

from meshcron.domain.job_fields import ALL_FIELDS, MONITOR_KEYS, default_of
from meshcron.domain.model import HOST_TAG, Job
from meshcron.errors import InvalidRequest
from meshcron.service.schema import views
from meshcron.service.schema.forms import job_form
from tests.simulation.cluster import seeded_rng

SCHEDULES = ("*/3 * * * * *", "*/10 * * * * *", "@every 7s", "@every 20s", "@manually", "@reboot")

SEVERAL = {"*/10 * * * * *": "*/20 * * * * *; 10/20 * * * * *; */30 0-59 0-23 * * *"}
"""Maps a schedule to several cron expressions that together have the same ticks. Only the seeds of
`has_standalone` use that form."""

OPTIONS = {
    "blackout": (["08:01-08:02"],),
    "catch_up": ("skip", "all"),
    "concurrency": ("forbid", "queue", "replace"),
    "container": (),
    "disabled": (True,),
    "ephemeral": (True,),
    "executor": ("monitor",),
    "expires_at": ("2027-01-15T08:01:15Z",),
    "fail_on_output": ("^E:",),
    "grace": ("2s",),
    "jitter": ("2s",),
    "keep_going": (True,),
    "lock": ("db", "disk"),
    "max_parallel": (1, 1, 2),
    "needs": (["host0"], ["host3"], ["host1", "host4"]),
    "on_lost": ("rerun",),
    "on_parent": (True,),
    "only_if": ("check",),
    "otherwise": ("skip",),
    "parent_jobs": (),
    "overdue_after": ("20s", "never"),
    "pause_after": (2,),
    "paused_until": ("2027-01-15T08:00:55Z",),
    "reboots": (True,),
    "retries": (1, 2),
    "retry_backoff": (2,),
    "retry_delay": ("2s",),
    "retry_on": ("other",),
    "skip": (["holidays"],),
    "standalone": (),
    "start_deadline": ("5s", "30s"),
    "starts_at": ("2027-01-15T08:00:40Z",),
    "tags": ({"role": "web"}, {"role": "web:1"}, {"role": "web:2"}, {"at": "3"}),
    "timeout": ("3s", "20s"),
    "wake": (True,),
    "when": ("failure", "always"),
}
"""The fields that affect scheduling, with the values to try. The parents of a job are among the jobs before it.
`standalone` excludes many others, so only the seeds of `has_standalone` draw it. Likewise for `container`."""

WITHOUT_EFFECT = {
    "every job has it": "name schedule command",
    "it describes the job": "displayname description owner metadata processors paused_by",
    "it only moves the ticks": "timezone crontab_days weeks schedule_seed",
    "only the process sees it": "run_as_user executor_config env cwd umask shell payload nice limits secrets pipe_to",
    "it applies after a run": "owner_email notify history success_exit_codes warning_exit_codes",
    "the API checks it": "parameters",
    "it only passes variables on": "inherit_parameters",
}
"""All other fields, by the reason why they are left out."""

CHANCES = dict.fromkeys(("disabled", "ephemeral", "executor", "expires_at", "paused_until", "starts_at"), 0.15) | {
    "grace": 0.6,
    "keep_going": 0.5,
    "otherwise": 0.5,
    "parent_jobs": 0.5,
    "start_deadline": 0.5,
    "tags": 0.6,
}
CHANCE = 0.33
"""The probability that a job has an option that is not listed in CHANCES."""

LATER = ("overdue_after",)
"""The options with their own random numbers, so that the seeds which mutations rely on keep their other options."""

JOBS = 5

NEEDS_THE_CLUSTER = {
    *("ephemeral", "keep_going", "lock", "max_parallel", "needs", "on_lost", "on_parent", "only_if", "otherwise"),
    *("parent_jobs", "reboots", "retry_on", "wake"),
}
"""The options that a standalone job cannot have with any value."""


def has_standalone(seed: int) -> bool:
    """Whether some jobs of a seed are standalone. That is every other seed that combines options."""
    return seed % 8 == 4


def has_containers(seed: int) -> bool:
    """Whether some jobs of a seed run in a container that moves. That is every fourth seed that combines options."""
    return seed % 16 == 8


def accepted(body: dict[str, object]) -> Job:
    """Build a job from a body, without the options that the API refuses beside the others."""
    while True:
        try:
            return job_form(body)
        except InvalidRequest as refused:
            body = {key: value for key, value in body.items() if key != refused.field}
            assert refused.field in OPTIONS, refused


def random_job(rng, name: str, earlier: list[str], *, may_stand_alone: bool) -> Job:
    drawn = (key for key in OPTIONS if key not in ("standalone", "container", *LATER))
    chosen = [key for key in drawn if rng.random() < CHANCES.get(key, CHANCE)]
    body = {key: rng.choice(OPTIONS[key]) for key in chosen if OPTIONS[key]}
    body |= {"name": name, "schedule": rng.choice(SCHEDULES), "command": "true", "history": {"runs": 100_000}}
    for key in LATER:
        if (own := Random(f"{key} {body}")).random() < CHANCES.get(key, CHANCE):
            body[key] = own.choice(OPTIONS[key])
    if "parent_jobs" in chosen and earlier:
        body["parent_jobs"] = rng.sample(earlier, min(len(earlier), rng.choice((1, 1, 1, 2))))
        body["schedule"] = rng.choice(("@manually", "@manually", body["schedule"]))
    if "executor" in body:
        body = {key: value for key, value in body.items() if key in MONITOR_KEYS} | {"schedule": "@every 7s"}
    elif may_stand_alone and body["schedule"] != "@reboot" and rng.random() < 0.5:
        body["standalone"] = True
    if may_stand_alone:
        body["schedule"] = SEVERAL.get(body["schedule"], body["schedule"])
    return accepted(body)


def in_container(job: Job) -> Job:
    """Move a job into a container. One that wakes its machine must name it."""
    if job.is_monitor:
        return job
    body = json.loads(views.encode(views.definition(job))) | {"container": "db"}
    return accepted(body | ({"tags": {HOST_TAG: "host3"}} if job.wake else {}))


def jobs_of(seed: int) -> list[Job]:
    """Return the random jobs of a seed."""
    rng, names = seeded_rng(seed, "options"), [f"job{at}" for at in range(JOBS)]
    may_stand_alone = has_standalone(seed)
    jobs = [random_job(rng, name, names[:at], may_stand_alone=may_stand_alone) for at, name in enumerate(names)]
    return [in_container(job) if has_containers(seed) and rng.random() < 0.6 else job for job in jobs]


def pairs_of(job: Job) -> set[tuple[str, str]]:
    """The pairs of OPTIONS that a job has."""
    fields = (ALL_FIELDS[key] for key in OPTIONS)
    return set(combinations([one.key for one in fields if getattr(job, one.attribute) != default_of(one)], 2))


def is_refused(one: str, other: str) -> bool:
    """Whether the API refuses every job that has both options."""
    pair = {one, other}
    if "standalone" in pair and pair & NEEDS_THE_CLUSTER:
        return True
    if "retry_on" in pair and pair & {"only_if", "otherwise"}:
        return True
    if "container" in pair and pair & {"on_parent", "reboots", "retry_on", "standalone"}:
        return True
    is_monitor = bool(pair & {"executor", "grace"})
    return (is_monitor and not pair <= MONITOR_KEYS) or pair in ({"reboots", "retries"}, {"reboots", "on_lost"})
