"""The command import ofelia."""

from __future__ import annotations

from collections.abc import Sequence

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NOT_FOUND, USAGE, Failure
from meshcron.cli.base.options import with_client, with_screen
from meshcron.cli.base.screen import Screen, pairs
from meshcron.cli.files.apply import store, summary
from meshcron.cli.files.importing import NAME_IN_USE, ask, checked_zone, importable, not_imported, print_enable_command
from meshcron.cli.files.job_files import FileJob
from meshcron.cli.jobs.jobs import Job
from meshcron.cli.jobs.typed_schedule import CRON_FIELDS
from meshcron.domain.model import HOST_TAG
from meshcron.runtime.containers import engine
from meshcron.text.ofelia import KEYS, Labelled, job_body, labelled_jobs

OFELIA = "ofelia"
"""The source label of jobs imported from Ofelia."""

FIVE_FIELDS = (
    "the first of the five fields is the minute, as in cron and Ofelia 0.4. Ofelia 0.3 takes it for the second. "
    "To keep that, append * to the schedule"
)


@click.command()
@click.option("--tz", metavar="ZONE", help="The time zone of Ofelia's container (default: UTC).")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_screen
@with_client
def ofelia(client: Client, screen: Screen, /, tz: str | None, dry_run: bool, yes: bool) -> None:
    """Import jobs from Ofelia's labels on the containers of this machine.

    Shows a plan first. Jobs are added disabled, for this machine, and existing jobs are not changed. Unsupported jobs
    are skipped, and the exit code is then 2.
    """
    tags = {HOST_TAG: client.get(url_path(""))["agent"]["name"]}
    common = {"tags": tags, "timezone": checked_zone(tz or ""), "disabled": True}
    labelled = _labelled(screen)
    if not client.local_agent(client.endpoint.url):
        screen.warning(f"the jobs will run on {tags[HOST_TAG]}. If that is not this machine, use this machine's agent")
    new, known = _candidates(client, screen, labelled, common)
    jobs, plan = importable(client, screen, new, set(), OFELIA)
    screen.result(plan, lambda: _show(screen, jobs))
    for change in plan:
        for warning in change.get("warnings", ()):
            screen.warning(f"{change['name']}: {warning}")
    names = [job.body["name"] for job in jobs]
    if jobs and not dry_run:
        if not yes:
            ask("Add these jobs as disabled?")
        if taken := {job["name"] for job in client.get(url_path("export"))} & set(names):
            raise Failure(f"the job {min(taken)} was added meanwhile. Nothing was changed. Repeat the import", USAGE)
        store(client, jobs, plan, OFELIA)
        screen.line(summary(plan))
    if not dry_run:
        print_enable_command(client, screen, [*known, *names], OFELIA)
    if len(known) + len(names) < len(labelled):
        every = [_name(job) for job in labelled]
        raise not_imported(name for name in every if name not in {*known, *names} or every.count(name) > 1)


def _labelled(screen: Screen) -> list[Labelled]:
    """The jobs in the labels of this machine's containers. Raises Failure if there is none."""
    listing = engine.running()
    for error in listing.errors:
        screen.warning(error)
    jobs = [job for container in listing.containers for job in labelled_jobs(container.name, container.labels)]
    if not jobs:
        raise Failure(
            "no running container has the label ofelia.enabled=true and a job. "
            "Run this command on the machine of the containers, as the user of its agent",
            NOT_FOUND,
        )
    return jobs


def _name(job: Labelled) -> str:
    return f"{job.container}-{job.name}"


def _candidates(
    client: Client, screen: Screen, labelled: Sequence[Labelled], common: Job
) -> tuple[list[FileJob], list[str]]:
    """The jobs to add, and the names of those that an earlier import added. Warns of each other job."""
    taken = {job["name"] for job in client.get(url_path("export"))}
    earlier = {
        job["name"]: (job.get("container"), job.get("tags"))
        for job in client.get(url_path("export"), {"source": OFELIA})
    }
    new, known = [], []
    for job in labelled:
        name = _name(job)
        try:
            body = job_body(job) | common | {"name": name}
        except ValueError as error:
            screen.warning(f"{name}: skipped, because {error}")
            continue
        if earlier.get(name) == (job.container, common["tags"]):
            screen.note(f"{name}: already imported")
            known.append(name)
        elif name in taken:
            screen.warning(f"{name}: {NAME_IN_USE}")
        else:
            taken.add(name)
            new.append(FileJob(job.container, body, "", {}))
            if ignored := sorted(job.values.keys() - KEYS - {"container"}):
                screen.warning(f"{name}: these labels are not imported: {', '.join(ignored)}")
            if len(body["schedule"].split()) == CRON_FIELDS:
                screen.warning(f"{name}: {FIVE_FIELDS}")
    return new, known


def _show(screen: Screen, jobs: Sequence[FileJob]) -> None:
    """Print everything that the labels decide, in full, because an image may have set them."""
    for job in jobs:
        body = job.body
        screen.fields(
            [
                ("job", body["name"]),
                ("container", f"{body['container']} on {body['tags'][HOST_TAG]}"),
                ("schedule", f"{body['schedule']} ({body['timezone'] or 'UTC'})"),
                ("command", body["command"]),
                ("user", body["run_as_user"]),
                ("env", pairs(body["env"])),
                ("concurrency", body["concurrency"]),
            ]
        )
        screen.line("")
