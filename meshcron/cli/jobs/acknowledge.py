"""The command `acknowledge`."""

from __future__ import annotations

from http import HTTPStatus

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NOT_FOUND, ApiFailure
from meshcron.cli.base.options import filled, job_names, with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs.jobs import raise_missing


@click.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True, callback=filled, shell_complete=job_names)
@with_screen
@with_client
def acknowledge(client: Client, screen: Screen, names: tuple[str, ...]) -> None:
    """Acknowledge the current problems of jobs.

    A job then needs no attention until it has a new problem. A job without a problem is not an error. If a name does
    not exist, the other jobs are still acknowledged, and the exit code is 3.
    """
    jobs, missing = [], {}
    for name in names:
        try:
            jobs.append(client.call("POST", url_path("jobs", name, "seen")).value)
            screen.line(f'Acknowledged job "{name}".')
        except ApiFailure as error:
            if error.exit_code == NOT_FOUND:
                missing[name] = error
            elif error.status == HTTPStatus.CONFLICT and error.reason.endswith("did not fail"):
                jobs.append(client.get(url_path("jobs", name)))
                screen.line(f'Job "{name}" has no failed, missed or overdue run to acknowledge.')
            else:
                raise
    if jobs:
        screen.result(jobs[0] if len(names) == 1 else jobs)
    raise_missing(client, missing)
