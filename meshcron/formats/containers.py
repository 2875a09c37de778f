"""What a machine reports about its running containers, and which of them a job's `container` refers to."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

LISTING_SECONDS = 10.0
"""How long a machine may take to list its containers. After that it counts as having none."""

MACHINES_NAMED_MAX = 5


class MachineContainers(Struct, frozen=True):
    """The running containers of one machine."""

    machine: str
    names: dict[str, list[str]] = {}
    """For each name that a job can use, the containers that it refers to. A Compose service may have several."""
    error: str = ""
    """Why the list may be incomplete."""


def why_not_one(name: str, machines: Iterable[MachineContainers]) -> str:
    """Why a name does not refer to exactly one container on these machines; "" if it does."""
    machines = sorted(machines, key=lambda one: one.machine)
    found = [f"{container} on {one.machine}" for one in machines for container in one.names.get(name, ())]
    if len(found) > 1:
        return f"several match: {_listed(found)}"
    if found:
        return ""
    absent = [one.machine for one in machines if not one.error]
    errors = [f"{one.machine}: {one.error}" for one in machines if one.error]
    return _listed([f"not running on {_listed(absent)}", *errors] if absent else errors)


def _listed(items: list[str]) -> str:
    more = len(items) - MACHINES_NAMED_MAX
    return ", ".join(items[:MACHINES_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
