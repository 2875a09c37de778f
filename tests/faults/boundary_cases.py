"""Requests that put boundary values into job fields, calendars, pauses and backfills."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import product
from typing import Any, NamedTuple

from meshcron.domain.field_types import Field, Group, Time
from meshcron.domain.job_fields import ALL_FIELDS
from tests.faults.boundary_values import (
    DAYS,
    DURATIONS,
    EVERY_TWO_SECONDS,
    EXISTING_NAME,
    FIRST_TIME,
    INVALID_TIMES,
    LAST_TIME,
    LONGEST_DURATION,
    SCHEDULES,
    TIMES,
    ZONES,
    values_of,
)

NAME = "NAME_OF_THE_CASE"
"""Stands for the name of a case's job, calendar or token. The sweep gives each case its own."""

MACHINE_TAG = "role=web"
"""The tag of the agent."""

SETTABLE_FIELDS = [field for field in ALL_FIELDS.values() if not field.read_only]

Fields = dict[str, Any]


class Request(NamedTuple):
    method: str
    path: str
    body: object = None


class Case(NamedTuple):
    request: Request
    """The request with the boundary value."""
    preparation: tuple[Request, ...] = ()
    """These requests come first, and must succeed."""
    may_be_refused: bool = False


_CHILD = {"schedule": "@manually", "parent_jobs": [EXISTING_NAME]}
_MONITOR = {"executor": "monitor", "command": ""}
_HTTP_JOB = {"executor": "http", "command": "", "executor_config.url": "http://a"}

_COMPANIONS: dict[str, Fields] = {
    "blackout": {"schedule": "@weekly"},
    "grace": _MONITOR,
    "inherit_parameters": _CHILD | {"parameters": ["A"]},
    "keep_going": {"max_parallel": 1},
    "on_parent": _CHILD,
    "otherwise": {"only_if": "false"},
    "pipe_to": {"container": "db", "tags": {"meshcron.host": "one"}},
    "reboots": {"schedule": "@every 48h", "timeout": "1s"},  # other jobs wait for each reboot
    "retry_backoff": {"retries": 1000, "retry_delay": "1s"},
    "retry_delay": {"retries": 2},
    "retry_on": {"retries": 2},
    "weeks": {"starts_at": FIRST_TIME},
    "when": _CHILD,
}
"""What a job needs besides a field, so that the field is accepted and has an effect."""

_TIMING_OPTIONS: tuple[Fields, ...] = (
    {"starts_at": FIRST_TIME},
    {"starts_at": LAST_TIME},
    {"weeks": 52, "starts_at": FIRST_TIME},
    {"weeks": 2, "starts_at": LAST_TIME},
    {"jitter": LONGEST_DURATION},
    {"jitter": LONGEST_DURATION, "starts_at": LAST_TIME},
    {"paused_until": LAST_TIME},
    {"blackout": ["2020-01-01..9999-12-31"]},
    {"start_deadline": LONGEST_DURATION, "catch_up": "all"},
    _MONITOR | {"grace": LONGEST_DURATION},
    _MONITOR | {"starts_at": LAST_TIME},
    {"standalone": True, "starts_at": "9899-12-31T00:00:00Z"},
)

_COMBINED_GROUPS = {Group.SCHEDULING, Group.FAILURES, Group.DEPENDENCIES, Group.MACHINES}


def add_job(fields: Fields) -> Request:
    """The request for a job that fails every two seconds, with other fields. A key may be a path, as `notify.after`."""
    body: Fields = {"name": NAME, "schedule": EVERY_TWO_SECONDS, "command": "false"}
    for key, value in fields.items():
        outer_key, _, inner_key = key.partition(".")
        body[outer_key] = body.get(outer_key, {}) | {inner_key: value} if inner_key else value
    return Request("POST", "/v1/jobs", body)


def _with_companions(field: Field, value: object) -> Fields:
    companions = _HTTP_JOB if field.key.startswith("executor_config.") else _COMPANIONS.get(field.key, {})
    return companions | {field.key: value}


def field_cases(field: Field) -> Iterator[Case]:
    """A job for each boundary value of a field. A time is tried in each extreme zone."""
    zones = ZONES if isinstance(field.type, Time) else ZONES[:1]
    for zone, value in product(zones, values_of(field)):
        yield Case(add_job({"timezone": zone} | _with_companions(field, value)))
    if isinstance(field.type, Time):
        yield from (Case(add_job({field.key: time}), may_be_refused=True) for time in INVALID_TIMES)


def one_shot_cases() -> Iterator[Case]:
    """A job that runs once, at an extreme time."""
    for zone, time in product(ZONES, TIMES + INVALID_TIMES):
        yield Case(add_job({"schedule": f"@at {time}", "timezone": zone}), may_be_refused=True)


def week_cases() -> Iterator[Case]:
    """A job whose weeks are counted from an extreme time."""
    for zone, time in product(ZONES, (FIRST_TIME, LAST_TIME)):
        yield Case(add_job({"timezone": zone, "weeks": 2, "starts_at": time}))


def schedule_cases() -> Iterator[Case]:
    """Each kind of schedule with the options that move its times."""
    for schedule, options in product(SCHEDULES, _TIMING_OPTIONS):
        yield Case(add_job({"schedule": schedule, "timezone": ZONES[0]} | options), may_be_refused=True)


def combined_cases(seed: int, count: int) -> Iterator[Case]:
    """Jobs with a random schedule, and boundary values in three random fields that affect their runs."""
    rng = random.Random(seed)
    candidates = [field for field in SETTABLE_FIELDS if field.group in _COMBINED_GROUPS]
    for _ in range(count):
        fields = {"schedule": rng.choice(values_of(ALL_FIELDS["schedule"])), "timezone": rng.choice(ZONES)}
        for field in rng.sample(candidates, 3):
            fields |= _with_companions(field, rng.choice(values_of(field)))
        yield Case(add_job(fields), may_be_refused=True)


def child_cases() -> Iterator[Case]:
    """A child of two parents, one of which runs rarely or starts far ahead."""
    for schedule, starts_at in product(SCHEDULES, ("", "9899-12-31T00:00:00Z", LAST_TIME)):
        parent = {"name": f"{NAME}-parent", "schedule": schedule, "timezone": ZONES[0], "starts_at": starts_at}
        child = {"schedule": "@manually", "parent_jobs": [EXISTING_NAME, parent["name"]]}
        yield Case(add_job(child), (add_job(parent), Request("POST", f"/v1/jobs/{NAME}-parent/run")))


def calendar_cases() -> Iterator[Case]:
    """A calendar that a job already uses gets extreme days. Half of the jobs are standalone."""
    path = f"/v1/calendars/{NAME}"
    for zone, days in product(ZONES, DAYS):
        job = add_job({"timezone": zone, "skip": [NAME], "standalone": zone == ZONES[1]})
        yield Case(Request("PUT", path, {"text": days}), (Request("PUT", path, {"text": "2020-01-01"}), job))


def backfill_cases() -> Iterator[Case]:
    """A run for an extreme time."""
    for zone, time in product(ZONES, TIMES + INVALID_TIMES):
        job = add_job({"timezone": zone, "schedule": "@daily"})
        yield Case(Request("POST", f"/v1/jobs/{NAME}/run-as-of", {"time": time}), (job,), may_be_refused=True)


def job_pause_cases() -> Iterator[Case]:
    """A pause of one job until an extreme time."""
    ends = [{"until": time} for time in TIMES + INVALID_TIMES] + [{"for": duration} for duration in DURATIONS]
    for end in ends:
        pause = Request("POST", "/v1/pause", {"jobs": [NAME]} | end)
        yield Case(pause, (add_job({"timezone": ZONES[0]}),), may_be_refused=True)


def wide_pause_cases(end: Fields) -> Iterator[Case]:
    """A pause of the machine, and of the cluster. Another end would replace them, so each needs its own sweep."""
    yield Case(Request("POST", "/v1/pause", {"tag": MACHINE_TAG} | end), (add_job({"standalone": True}),))
    yield Case(Request("POST", "/v1/pause", end))


WIDE_PAUSE_ENDS = (
    {"for": LONGEST_DURATION},
    {"until": "9899-12-31T23:59:59Z"},
    {"until": "9999-12-31T23:59:58Z"},
    {"until": LAST_TIME},
)

TIME_CASES = (one_shot_cases, week_cases, child_cases, calendar_cases, backfill_cases, job_pause_cases)
"""The cases about times that are quick to sweep."""
