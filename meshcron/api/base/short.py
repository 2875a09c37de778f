"""Formats the lines of `?short=true`, for clients without a JSON parser, such as the shell scripts.

The columns have fixed minimum widths, because a long list is sent in slices.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from meshcron.domain.excerpts import excerpt_of, last_line
from meshcron.domain.job_words import what_it_runs, where_it_runs
from meshcron.domain.reasons import reworded
from meshcron.domain.results import FAILURES, warning_words
from meshcron.formats.api_constants import MEMBER_STATES
from meshcron.service.schema.bodies import printable
from meshcron.text import durations
from meshcron.text.times import NEVER

Json = Mapping[str, Any]
Format = Callable[[Json], list[str]]
"""Turns one object of a response into lines."""

EMPTY = "-"

COMMAND_CHARS_MAX = 60
"""A command may be a whole script."""


def encode(format_: Format, shown: Json) -> bytes:
    """The lines of an object. A job's text can neither add a line nor control the terminal."""
    lines = [line.rstrip() for line in format_(shown)]
    return "".join(printable(line, len(line)) + "\n" for line in lines).encode()


def job(shown: Json) -> list[str]:
    """Name, status, schedule, next run, and the command or the job's problem."""
    health = shown.get("health", {})  # a write with an Idempotency-Key has none
    status = health.get("status", EMPTY)
    schedule = shown["schedule"]
    if shown["parent_jobs"] and schedule == "@manually":
        schedule = f"after {','.join(shown['parent_jobs'])}"
    command = printable(_joined(what_it_runs(shown)), COMMAND_CHARS_MAX)
    has_problem = health.get("warning") or "warning_exit_code" in health
    detail = _joined(health["reason"]) if has_problem else command
    return [f"{shown['name']:18}  {status:8}  {schedule:14}  {_time(shown['next']):20}  {detail}"]


def saved_job(shown: Json) -> list[str]:
    """The line of a job that was created or replaced, where it runs, and the warnings."""
    return [*job(shown), f"Runs on: {where_it_runs(shown)}", *_warnings(shown)]


def toggled_job(shown: Json) -> list[str]:
    """Whether a job is now enabled or disabled. Then the warnings."""
    verb = "Disabled" if shown["disabled"] else "Enabled"
    return [f'{verb} job "{shown["name"]}".', *_warnings(shown)]


def removed_job(shown: Json) -> list[str]:
    """The confirmation of a deletion. Then the warnings."""
    return [f'Removed job "{shown["name"]}".', *_warnings(shown)]


def execution(shown: Json) -> list[str]:
    """Time, status, machine, duration, and the reason with the error line or the last line of the output.

    `scripts/job-run` reads the status in the second column, and the words of a warning in the fifth.
    """
    time = shown["scheduled_at"] if shown["started_at"] == NEVER else shown["started_at"]
    machine = shown["node_name"] or EMPTY
    duration = durations.compact(shown["duration_ms"] * 1000) if shown["duration_ms"] else EMPTY
    return [f"{_time(time)}  {shown['status']:7}  {machine:12}  {duration:>7}  {_result(shown)}"]


def member(shown: Json) -> list[str]:
    """Name, state, role, address, version and tags."""
    state = "asleep" if shown["asleep"] else MEMBER_STATES.get(shown["statusText"], shown["statusText"])
    version = shown["version"] or EMPTY
    tags = " ".join(f"{key}={value}" for key, value in sorted(shown["Tags"].items()))
    return [f"{shown['Name']:12}  {state:7}  {shown['role']:7}  {shown['Addr']:15}  {version}  {tags}"]


def agent_warnings(shown: Json) -> list[str]:
    """The warnings in the status of an agent."""
    paused = ["warning: the cluster is paused"] if shown["mesh"]["paused"] else []
    return paused + _warnings(shown["mesh"])


def _result(shown: Json) -> str:
    reason = warning_words(shown.get("warning_exit_code")) or reworded(shown["reason"])
    error = excerpt_of(shown["output"]).error if shown["status"] in FAILURES else ""
    output = error or last_line(shown["output"])
    parts = [reason] if reason.endswith(output) else [reason, output]
    return _joined(": ".join(filter(None, parts)))


def _warnings(shown: Json) -> list[str]:
    return [f"warning: {_joined(text)}" for text in shown.get("warnings", ())]


def _time(instant: str | None) -> str:
    """A time without the fraction of its second. None is unknown."""
    if instant is None:
        return "?"
    return EMPTY if instant == NEVER else re.sub(r"\.\d+", "", instant)


def _joined(text: str) -> str:
    return " ".join(text.split())
