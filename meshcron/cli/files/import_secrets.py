"""Turns the passwords of jobs from Ofelia and Dkron into secrets. For a crontab, the agent does that."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.screen import Screen
from meshcron.cli.files.job_files import FileJob
from meshcron.cli.jobs.jobs import Job
from meshcron.text import secret_variables

Passwords = Mapping[str, Mapping[str, str]]
"""By the name of a job, the variables that were taken out of it, and their values."""


def with_secrets(
    client: Client, jobs: Sequence[FileJob], passwords: Passwords, suffix: str, *, dry_run: bool
) -> list[FileJob]:
    """The jobs with a secret for each of their passwords. Without `dry_run`, the secrets are stored."""
    variables = [passwords[job.body["name"]] for job in jobs]
    if not any(variables):
        return list(jobs)
    query = {"dry_run": "true"} if dry_run else None
    response = client.call("POST", url_path("secrets"), body={"suffix": suffix, "variables": variables}, query=query)
    return [
        job._replace(body=_using(job.body, names)) if names else job
        for job, names in zip(jobs, response.value["names"], strict=True)
    ]


def _using(body: Job, names: Mapping[str, str]) -> Job:
    """`names`: the secret of each variable."""
    body = body | {"secrets": list(names.values())}
    if exports := secret_variables.exports(names):
        command = body["command"] if body["shell"] else f"exec {shlex.join(shlex.split(body['command']))}"
        body |= {"command": exports + command, "shell": True}
    return body


def explain_secrets(screen: Screen, body: Job, passwords: Passwords) -> None:
    """Say which secrets `with_secrets` has given a job."""
    if variables := passwords[body["name"]]:
        for variable, name in zip(variables, body["secrets"], strict=True):
            needs = ". The container needs /bin/sh for that" if body.get("container") and name != variable else ""
            screen.note(f"{body['name']}: {secret_variables.explanation(variable, name)}{needs}")
