"""The command import dkron."""

from __future__ import annotations

import http.client
import json
import shlex
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NO_AGENT, NOT_FOUND, USAGE, Failure
from meshcron.cli.base.options import prints, talks
from meshcron.cli.base.screen import Screen
from meshcron.cli.files.apply import parents_first, planned, show, store, summary
from meshcron.cli.files.job_files import FileJob, decoded
from meshcron.text.dkron import as_child, converted

DKRON = "dkron"
"""The source that jobs of Dkron remember."""

DKRON_KEYS = frozenset(
    "name displayname schedule timezone owner owner_email tags metadata retries parent_job parent_jobs processors "
    "concurrency executor executor_config starts_at expires_at ephemeral".split()
)
"""Keys of a job that Dkron stores. Its answers have others, which it computes."""

DOWNLOAD_SECONDS = 30.0
DOWNLOAD_BYTES_MAX = 64 * 1024 * 1024


@click.command()
@click.argument("source", metavar="URL|FILE")
@click.option("--dry-run", is_flag=True, help="Only show what would be added.")
@prints
@talks
def dkron(client: Client, screen: Screen, /, source: str, dry_run: bool) -> None:
    """Take over the jobs of Dkron, from its address or from a file.

    The file is what "curl http://DKRON:8080/v1/jobs" prints. The jobs are added disabled; jobs whose names are taken
    stay as they are.
    """
    there = {job["name"] for job in client.get(url_path("export"))}
    found = _dkron_jobs(source)
    bodies = {job["name"]: _from_dkron(job) for job in found if job["name"] not in there}
    jobs = [FileJob(source, bodies[name], "", {}) for name in parents_first(bodies)]
    plan = planned(client, jobs, DKRON)
    if screen.as_json:
        screen.data(plan)
    else:
        show(screen, plan)
    if dry_run:
        return
    store(client, jobs, plan, DKRON)
    if not screen.as_json:
        screen.line(summary(plan))
    _print_enable_command(client, screen, found)


def _print_enable_command(client: Client, screen: Screen, found: Sequence[dict[str, Any]]) -> None:
    """Name the imported jobs that are enabled in Dkron and still disabled here, including those of earlier imports."""
    disabled = {job["name"] for job in client.get(url_path("export"), {"source": DKRON}) if job.get("disabled")}
    if names := [job["name"] for job in found if job["name"] in disabled and not job.get("disabled")]:
        dashes = ["--"] if any(name.startswith("-") for name in names) else []
        screen.aside(f"the jobs are disabled. Stop Dkron, then: meshcron enable {shlex.join([*dashes, *names])}")


def _from_dkron(job: dict[str, Any]) -> dict[str, Any]:
    """Convert a job of Dkron into a body that means the same in meshcron."""
    body = {key: value for key, value in job.items() if key in DKRON_KEYS and value is not None}
    return converted(as_child(body) if body.get("parent_jobs") else body) | {"disabled": True}


def _dkron_jobs(source: str) -> list[dict[str, Any]]:
    """The jobs at an address or in a file. Raises Failure."""
    if source.startswith(("http://", "https://")):
        url = source.rstrip("/") + ("" if source.rstrip("/").endswith("/jobs") else "/v1/jobs")
        try:
            with urllib.request.urlopen(url, timeout=DOWNLOAD_SECONDS) as answer:  # noqa: S310 - http, as checked
                text = answer.read(DOWNLOAD_BYTES_MAX).decode("utf-8", "replace")
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise Failure(f"{url}: {getattr(error, 'reason', error)}", NO_AGENT) from None
    else:
        try:
            text = decoded(source, Path(source).read_bytes())
        except OSError as error:
            raise Failure(f"{source}: {error.strerror}", NOT_FOUND) from None
    try:
        jobs = json.loads(text)
    except ValueError as error:
        raise Failure(f"{source} holds no jobs of Dkron: {error}", USAGE) from None
    if not isinstance(jobs, list) or any(
        not isinstance(job, dict) or not isinstance(job.get("name"), str) for job in jobs
    ):
        raise Failure(f"{source} holds no jobs of Dkron; a file is what curl http://DKRON:8080/v1/jobs prints", USAGE)
    return jobs
