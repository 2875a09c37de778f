"""`meshcron members reassign`: moves the references to a machine's old name to its new name.

Jobs and pauses store the name of a machine. The command changes them with ordinary requests, one at a time, so it can
be repeated after an interruption. A member that is only renamed keeps both by itself (core/catalog/renames.py).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import click

from meshcron.cli.base import times
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import USAGE, Failure, unknown_machine
from meshcron.cli.base.options import filled, machine_names, with_client, with_screen
from meshcron.cli.base.screen import Screen, listed
from meshcron.cli.jobs.jobs import Job
from meshcron.cli.status.state import pause_end
from meshcron.domain.model import HOST_TAG, named_machines, tag_and_count

Pause = Mapping[str, Any]
"""The pause of a tag, as the API returns it."""


def machines_of(job: Job) -> set[str]:
    """The machines that a job names with --on or --needs."""
    return named_machines(job["tags"], job.get("needs") or ())


def paused_machines(client: Client) -> dict[str, Pause]:
    """The pauses that were set with --on, by the name of the machine."""
    prefix = f"{HOST_TAG}="
    pauses: Iterable[Pause] = client.get(url_path("pause"))["tags"]
    return {pause["tag"].removeprefix(prefix): pause for pause in pauses if pause["tag"].startswith(prefix)}


@click.command()
@click.argument("old", callback=filled)
@click.argument("new", callback=filled, shell_complete=machine_names)
@with_screen
@with_client
def reassign(client: Client, screen: Screen, old: str, new: str) -> None:
    """Move jobs and a pause from a machine's old name to its new name.

    Use it after you have replaced a machine. It changes --on and --needs in every job, including jobs
    from crontabs. NEW must be a machine of the cluster, and OLD must no longer be one.
    """
    _check_names(client, old, new)
    jobs: list[Job] = client.get(url_path("jobs"))
    names = [job["name"] for job in jobs if old in machines_of(job)]
    pauses = paused_machines(client)
    if old in pauses:  # first, so that no job starts on a machine that should be paused
        _move_pause(client, screen, pauses, old, new)
    for name in names:
        _move_job(client, screen, name, old, new)
    screen.result({"jobs": names, "pause": old in pauses})
    if not names and old not in pauses:
        screen.line(f"No job or pause refers to {old}.")
    if mentioning := [job["name"] for job in jobs if _mentions(job, old)]:
        screen.warning(f'"{old}" still occurs in a command, URL or variable. Check these jobs: {listed(mentioning)}')


def _check_names(client: Client, old: str, new: str) -> None:
    known = [member["Name"] for member in client.get(url_path("members"))]
    if old in known and new not in known:
        remedy = f"Rename it and restart its agent. If {new} is its old name: meshcron members reassign {new} {old}"
        raise Failure(f"{old} is still a machine of the cluster, and {new} is not. {remedy}", USAGE)
    if old in known:
        remedy = f'Remove it first with "meshcron members rm {old}", or use "meshcron set JOB --on {new}"'
        raise Failure(f"{old} is still a machine of the cluster, so nothing was changed. {remedy}", USAGE)
    if new not in known:
        raise unknown_machine(new, known)


def _move_pause(client: Client, screen: Screen, pauses: Mapping[str, Pause], old: str, new: str) -> None:
    """If both names are paused, the later end applies."""
    ends = [pauses[name]["until"] for name in (old, new) if name in pauses]
    end = {"until": max(ends, key=lambda until: times.read(until) or 0)} if all(ends) else {}
    is_drained = any(drain["machine"] == old for drain in client.get(url_path("pause"))["drained"])
    drain = {"drain": True} if is_drained else {}
    client.call("POST", url_path("pause"), body={"tag": f"{HOST_TAG}={new}", **end, **drain})
    client.call("POST", url_path("unpause"), body={"tag": f"{HOST_TAG}={old}"})
    screen.line(f"Moved the pause of {old}: {new} is paused{pause_end(screen, end)}.")


def _move_job(client: Client, screen: Screen, name: str, old: str, new: str) -> None:
    """The request names the revision that was read, so that it cannot undo a concurrent edit."""
    stored = client.call("GET", url_path("jobs", name))
    changes: Job = {}
    host = stored.value["tags"].get(HOST_TAG, "")
    if tag_and_count(host)[0] == old:
        changes["tags"] = {HOST_TAG: new + host.removeprefix(old)}
    if old in (needs := stored.value.get("needs") or ()):
        changes["needs"] = list(dict.fromkeys(new if machine == old else machine for machine in needs))
    response = client.call("PATCH", url_path("jobs", name), body=changes, headers={"If-Match": stored.headers["ETag"]})
    screen.line(f'Updated job "{name}": {old} is now {new}.')
    for text in response.value.get("warnings", ()):
        screen.warning(f"{name}: {text}")


def _mentions(job: Job, name: str) -> bool:
    """Whether a name occurs as a word in a text of the job that only its author can interpret."""
    texts = [job["command"], job.get("only_if"), job.get("pipe_to"), (job.get("executor_config") or {}).get("url")]
    word = re.compile(rf"(?<![\w-]){re.escape(name)}(?![\w-])")
    return any(word.search(text) for text in (*texts, *(job.get("env") or {}).values()) if text)
