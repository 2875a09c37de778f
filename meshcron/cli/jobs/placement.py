"""Decides on which machines a job of `add` runs."""

from __future__ import annotations

import sys

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import USAGE, Failure
from meshcron.cli.base.screen import listed
from meshcron.cli.jobs.containers import NOT_ALL, machine_with
from meshcron.cli.jobs.job_options import one_of
from meshcron.cli.jobs.jobs import LEFT, Job, find_job, is_monitor
from meshcron.domain.constants import PROJECT_SEPARATOR
from meshcron.domain.model import HOST_TAG, without_counts
from meshcron.formats.api_constants import MANUALLY


def machines(client: Client) -> list[str]:
    """The names of the cluster's machines, including those that are offline."""
    return [member["Name"] for member in client.get(url_path("members")) if member["Status"] != LEFT]


def chosen_place(client: Client, job: Job, *, on_one_machine: bool) -> Job:
    """The fields for `--one` or `--all`."""
    if not on_one_machine and job.get("container"):
        raise Failure(f"{NOT_ALL}. Leave it out, or use --one to follow the container", USAGE)
    if on_one_machine and job.get("standalone"):
        why = "--one is not possible for a standalone job, because the leader would choose the machine for each run"
        raise Failure(f"{why}. Try: --on NAME", USAGE)
    tags = job.get("tags", {})
    return {"tags": one_of(client, tags) if on_one_machine else tags}


def default_place(client: Client, job: Job, replaced: Job | None) -> Job:
    """The fields that place a job whose options do not say where it runs. Raises Failure if the user must choose."""
    if "tags" in job or (job.get("on_parent") and job["schedule"] == MANUALLY):
        return {}
    if replaced and _can_stay(job, replaced):
        return {key: replaced[key] for key in ("tags", "on_parent") if replaced.get(key)}
    if job.get("container"):
        return {"tags": {HOST_TAG: machine_with(client, job["container"])}}
    names = machines(client)
    if len(names) == 1:  # as under cron, the job does not spread to machines that join later
        return {"tags": {HOST_TAG: names[0]}}
    if job.get("on_parent") or client.is_limited:  # the agent chooses a user's only machine, or names the choices
        return {}
    if _on_a_terminal():
        return _ask_where(client, job, names)
    options = ["--on NAME", "--tag KEY=VALUE"]
    options += [] if job.get("standalone") else ["--one", *(["--on-parent"] if job.get("parent_jobs") else [])]
    cause = f"the cluster has {len(names)} machines ({listed(names)}), so the job must say where it runs"
    raise Failure(f"{cause}. Try: {', '.join(options)} or --all", USAGE)


def _can_stay(job: Job, replaced: Job) -> bool:
    """Whether the machines of a replaced job can be kept. Those that a parent or a container selects depend on it."""
    if replaced.get("on_parent"):
        return bool(job.get("parent_jobs") and job.get("on_parent", True))
    old, new, is_pinned = replaced.get("container"), job.get("container"), HOST_TAG in replaced["tags"]
    if old and new:
        return not is_pinned or new in {old, old.rpartition(PROJECT_SEPARATOR)[2]}
    return is_pinned if old else not (new or is_monitor(replaced))


def _ask_where(client: Client, job: Job, names: list[str]) -> Job:
    """Ask where a job runs, and return the fields for the answer. The default is its parent's machine, or this one."""
    answers: dict[str, Job] = {name: {"tags": {HOST_TAG: name}} for name in names} | {"all": {}}
    here = client.get(url_path(""))["agent"]["name"]
    default, others = here, "all"
    if parents := [parent for name in job.get("parent_jobs", ()) if (parent := find_job(client, name))]:
        hosts = {without_counts(parent["tags"]).get(HOST_TAG, "") for parent in parents}
        if len(parents) == 1 and job["schedule"] == MANUALLY and not is_monitor(parents[0]):
            answers["parent"] = {"on_parent": True}
            default, others = "parent", f"parent (wherever {parents[0]['name']} ran) or all"
        default = hosts.pop() if len(hosts) == 1 and hosts <= set(names) else default
    elif job.get("standalone"):
        answers["this"] = {"tags": {HOST_TAG: here}}
        others = "this or all"
    elif for_any := [word for word in ("any", "one") if word not in names]:
        answers |= {word: {"tags": None} for word in for_any}
        others = f"{for_any[0]} (a single machine) or all"
    question = f"run it on which machine? {listed(names)}, {others}"
    answer = click.prompt(question, type=click.Choice(list(answers)), default=default, show_choices=False, err=True)
    return {"tags": one_of(client, {})} if answers[answer] == {"tags": None} else answers[answer]


def _on_a_terminal() -> bool:
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))  # None: it is closed
