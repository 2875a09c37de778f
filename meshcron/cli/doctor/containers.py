"""The check of the jobs that run in containers."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator, Mapping, Sequence
from typing import cast

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import listed
from meshcron.cli.doctor.findings import Finding, Status
from meshcron.cli.jobs.jobs import Job


def check_containers(client: Client, jobs: Sequence[Job]) -> Iterator[Finding]:
    """Whether each job has exactly one container, in which its machine can run it."""
    if not (jobs := [job for job in jobs if job.get("container")]):
        return
    if (shutil.which("docker") or "").startswith("/snap/"):
        text = "docker on this machine is a snap, whose confinement may keep it from reading a job's variables"
        yield Finding("jobs", "warning", text, "if runs in its containers fail, install Docker from a package")
    try:
        found = client.get(url_path("advice", "containers"))
    except Failure as failure:
        yield Finding("jobs", "not_checked", f"cannot list the containers: {failure}")
        return
    yield from _merged(found)


def _merged(found: Sequence[Mapping[str, str]]) -> Iterator[Finding]:
    """One finding for all jobs whose advice differs only in the job's name, as when their container is stopped."""
    alike: dict[tuple[str, str, str], list[Mapping[str, str]]] = {}
    for advice in found:
        before, _, after = advice["text"].partition(f'"{advice["job"]}"')
        remedy = advice["remedy"].replace(f"meshcron set {shlex.quote(advice['job'])} ", "meshcron set JOB ")
        alike.setdefault((before, after, remedy), []).append(advice)
    for (before, after, remedy), theirs in alike.items():
        names = listed(f'"{advice["job"]}"' for advice in theirs)
        level = cast("Status", theirs[0]["level"])
        yield Finding("jobs", level, before + names + after, remedy if theirs[1:] else theirs[0]["remedy"])
