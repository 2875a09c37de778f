"""The command `output`: prints or follows the output of a run."""

from __future__ import annotations

import time

import click

from meshcron.cli.base.client import RETRY_SECONDS, Client, url_path
from meshcron.cli.base.failures import NOT_FOUND, Failure
from meshcron.cli.base.options import ID, NAME, RAW, with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs.jobs import get_job
from meshcron.cli.runs.executions import (
    OPEN,
    PAGE_SIZE,
    Execution,
    execution_of_run,
    executions,
    is_asleep,
    last_execution,
)
from meshcron.cli.runs.ids import is_id_alone, job_of_any, named_run
from meshcron.cli.runs.run import awaits_condition
from meshcron.cli.runs.run import follow as follow_run
from meshcron.cli.runs.terminal import Cleaner
from meshcron.cli.status.standalone import warn_of_notes
from meshcron.cli.status.state import SKIPPED


@click.command()
@NAME
@ID
@click.option("-f", "--follow", is_flag=True, help="Follow the output until the run finishes.")
@RAW
@with_screen
@with_client
def output(client: Client, screen: Screen, name: str, execution_id: str | None, follow: bool, raw: bool) -> None:
    """Print the output of a run.

    Prints the last run of the job NAME, or the run or execution with this ID. An ID alone is enough. If the run used
    several machines, a failed one is preferred. --json prints the execution with its output; with --follow, it first
    waits until the execution has finished. A run that waits is followed on all its machines.
    """
    if (run := named_run(client, name, execution_id)) is not None:
        if not run:
            raise Failure(f"the run {execution_id or name} is queued, and has no output yet", NOT_FOUND)
        name, execution_id = run[0]["job_name"], execution_of_run(client, screen, run, follow=follow)
    elif is_id_alone(client, name, execution_id):
        name, execution_id = job_of_any(client, name), name
    if follow and not screen.as_json and (run_id := _waiting_run(client, name, execution_id)):
        follow_run(client, screen, get_job(client, name) | {"wait_reason": ""}, run_id, raw=raw)  # none is printed yet
        return
    if not execution_id:
        warn_of_notes(screen, get_job(client, name))
    chosen = execution_id or last_execution(client, screen, name, follow=follow)
    if follow or not screen.as_json:
        cleaner = Cleaner(raw=raw)
        for chunk in client.output(name, chosen, follow=follow, on_tail=screen.warning):
            screen.write(cleaner.clean(chunk))
        screen.write(cleaner.end())
    if screen.as_json:
        found: Execution = client.get(url_path("executions", name, chosen))
        while follow and found["status"] in OPEN:  # its output has ended: how it ended is recorded a little later
            time.sleep(RETRY_SECONDS)
            found = client.get(url_path("executions", name, chosen))
        screen.data(found)


def _waiting_run(client: Client, name: str, execution_id: str | None) -> str:
    """The id of the run to follow, if it waits: that of the execution, or else the job's newest. Otherwise ""."""
    try:
        found = executions(client, name, {"_start": 0, "_end": PAGE_SIZE, "_order": "DESC"})
    except Failure:
        if execution_id:  # its job may have been removed
            return ""
        raise
    found = [each for each in found if each["status"] != SKIPPED and execution_id in (None, each["id"])]
    newest = (each for each in found if each["run_id"] == found[0]["run_id"])
    return next((str(each["run_id"]) for each in newest if awaits_condition(each) or is_asleep(each)), "")
