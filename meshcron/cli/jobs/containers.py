"""Finds the machine that has a job's container, for `add` and `set`."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import USAGE, Failure, did_you_mean, nearest
from meshcron.cli.jobs.jobs import Job
from meshcron.domain.model import HOST_TAG, has_tags, without_counts
from meshcron.formats.containers import MachineContainers, why_not_one

NOT_ALL = "--all is not possible for a job in a container, because it runs on the one machine that has the container"


def cluster_containers(client: Client) -> list[MachineContainers]:
    """Ask all machines for their running containers."""
    return msgspec.convert(client.get(url_path("containers")), list[MachineContainers])


def machine_with(client: Client, name: str) -> str:
    """The name of the only machine that has a container. Raises Failure if none has it, or several do."""
    machines = cluster_containers(client)
    holders = [one.machine for one in machines if name in one.names]
    if not (why := why_not_one(name, machines)):
        return holders[0]
    if holders:
        remedy = "use the full name of one" if len(holders) == 1 else "choose a machine with --on NAME"
        raise Failure(f'container "{name}" is ambiguous ({why}); {remedy}', USAGE)
    close = nearest(name, [known for one in machines for known in one.names])
    remedy = did_you_mean([close]) if close else "; start it, or name its machine with --on NAME"
    raise Failure(f'no machine has the container "{name}" ({why}){remedy}', USAGE)


def would_wait(job: Job, members: Sequence[Mapping[str, Any]], machines: Sequence[MachineContainers]) -> str:
    """A warning unless the job's machines have exactly one container with its name; otherwise ""."""
    wanted, name = without_counts(job["tags"]), job["container"]
    theirs = {one["Name"] for one in members if has_tags(wanted, one["Tags"], one["facts"])}
    if not (why := why_not_one(name, (one for one in machines if one.machine in theirs))):
        return ""
    elsewhere = [one.machine for one in machines if name in one.names and one.machine not in theirs]
    hint = f". {elsewhere[0]} has it, but does not match the job's tags" if elsewhere else ""
    if len(elsewhere) == 1 and wanted.keys() == {HOST_TAG}:
        hint += f". Try: {shlex.join(['meshcron', 'set', job['name'], '--on', elsewhere[0]])}"
    return f'runs of "{job["name"]}" will wait for container {name} ({why}){hint}'
