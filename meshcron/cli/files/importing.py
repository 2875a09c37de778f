"""What the import commands share."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, USAGE, Failure
from meshcron.cli.base.inputs import STDIN
from meshcron.cli.base.screen import Screen, listed
from meshcron.cli.files.apply import checked, parent_names
from meshcron.cli.files.job_files import FileJob
from meshcron.cli.jobs.jobs import Job
from meshcron.errors import InvalidSchedule
lazy from meshcron.cli.jobs.job_options import named_zone
lazy from meshcron.core.schedule.schedule import parse

NAMES_SHOWN_MAX = 10
"""How many jobs a warning names."""

NAME_IN_USE = "skipped, because the cluster has another job with this name"


def ask(question: str, file: str | None = None) -> None:
    """Ask for confirmation. Raises Failure unless the user agrees. `file` is the input that was read."""
    if file in {STDIN, "/dev/stdin"} and sys.stdin is not None and not sys.stdin.isatty():
        raise Failure("nothing was changed. To import from standard input, confirm the plan with --yes", INTERRUPTED)
    with suppress(click.Abort):
        if click.confirm(question, default=True, err=True):
            return
    raise Failure("nothing was changed. To skip the confirmation, add --yes", INTERRUPTED)


def checked_zone(option: str) -> str:
    """The time zone that --tz names. Raises Failure."""
    zone = named_zone(option, os.environ)
    try:
        parse("@daily", timezone=zone)
    except InvalidSchedule as error:
        raise Failure(f"--tz: {error.why}. Try: --tz Europe/Berlin", USAGE) from None
    return zone


def importable(
    client: Client, screen: Screen, jobs: Sequence[FileJob], conflicts: set[str], source: str
) -> tuple[list[FileJob], list[Job]]:
    """The jobs that can be stored, and their changes. Warns of each other job. Parents must come first in `jobs`."""
    changes, errors = checked(client, jobs, source)
    skipped = set(conflicts)
    for name, message in errors:
        screen.warning(message)
        skipped.add(name)
    for job in jobs:
        if parents := parent_names(job.body) & skipped:
            screen.warning(f"{job.body['name']}: skipped, because its parent {min(parents)} is not imported")
            skipped.add(job.body["name"])
    kept = [job for job in jobs if job.body["name"] not in skipped]
    return kept, [change for change in changes if change["name"] not in skipped]


def print_enable_command(client: Client, screen: Screen, wanted: Sequence[str], source: str) -> None:
    """Name the jobs of `wanted` that are still disabled, including those of earlier imports from this scheduler."""
    disabled = {job["name"] for job in client.get(url_path("export"), {"source": source}) if job.get("disabled")}
    if names := [name for name in wanted if name in disabled]:
        dashes = ["--"] if any(name.startswith("-") for name in names) else []
        command = shlex.join(["meshcron", "enable", *dashes, *names])
        screen.note(f"The jobs are disabled. Stop {source.title()}, then run: {command}")


def not_imported(names: Iterable[str]) -> Failure:
    """The error at the end of an import that skipped these jobs."""
    remedy = 'Correct these jobs and repeat the import, or create them with "meshcron add"'
    return Failure(f"not imported: {listed(sorted(names), NAMES_SHOWN_MAX)}. {remedy}", USAGE)
