"""Waits until a change of standalone jobs reaches their machines, and warns about those that it does not reach."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from meshcron.containment import Contained
from meshcron.domain.constants import SECOND_US
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import shortlist
from meshcron.domain.standalone import Holder
from meshcron.service.cluster_views import FAILED, MemberView
from meshcron.service.service import Service

WAIT_US = 2 * SECOND_US
"""How long a write waits for confirmations. A machine that has already been silent for this long is not waited for, so
a series of writes waits only once for a machine that was just cut off."""

POLL_SECONDS = 0.02
"""A machine confirms as soon as it has written the change to its disk."""

NAMED_MAX = 3
"""The most jobs that a warning names."""


async def wait_for_delivery(
    service: Service, uids: Collection[int], *, stops: bool = False, tag: str = ""
) -> list[str]:
    """Waits briefly until the machines of these jobs have stored a change. Returns a warning for each that has not.

    Call it once, after all writes of a request. `stops` means that the change was meant to stop the jobs. With `tag`,
    only machines with that tag count. It returns immediately unless a machine starts one of the jobs by itself.
    """
    if not service.catalog.holders.by_job:
        return []
    errors: dict[str, str] = {}
    with Contained("", errors):  # the change is stored, so its request must not fail
        return await _wait(service, uids, stops=stops, tag=tag)
    return [
        f"the machines of standalone jobs were not checked for the change because of an internal error: {errors['']}"
    ]


async def _wait(service: Service, uids: Collection[int], *, stops: bool, tag: str) -> list[str]:
    clock = asyncio.get_running_loop().time
    deadline = clock() + WAIT_US / SECOND_US
    while (behind := _behind(service, uids, tag)) and clock() < deadline:
        if not any(_may_confirm(member) for member, _ in behind):
            break
        await asyncio.sleep(POLL_SECONDS)
    deleted = _behind(service, _deleted_namesakes(service, uids), tag)
    return [_warning(member, holders, stops=stops) for member, holders in behind] + [
        _warning(member, holders, stops=True, prefix="the deleted job ")
        for member, holders in deleted
        if any(holder.number for holder in holders)
    ]


def _deleted_namesakes(service: Service, uids: Collection[int]) -> list[int]:
    """The deleted jobs that had the name of one of these, and that a machine may still run."""
    held = service.catalog.holders.by_job
    names = set(map(service.catalog.job_name, uids)) if held else set()
    return [uid for uid, holders in held.items() if next(iter(holders.values())).job_name in names and uid not in uids]


def _behind(service: Service, uids: Collection[int], tag: str) -> list[tuple[MemberView, list[Holder]]]:
    """The machines that have not confirmed their current jobs, each with its part in the given ones."""
    held: dict[str, list[Holder]] = {}
    for holder in (holder for uid in uids for holder in service.catalog.holders.of(uid) if holder.stage != "waiting"):
        held.setdefault(holder.node_id, []).append(holder)
    behind = {node_id for node_id in held if not service.cluster.has_definitions(node_id)}
    members = (member for member in (service.cluster.member_views() if behind else ()) if member.node_id in behind)
    return [
        (member, held[member.node_id])
        for member in members
        if not tag or Paused(tag).selects(member.tags, member.facts)
    ]


def _may_confirm(member: MemberView) -> bool:
    return member.status != FAILED and (member.silent_us or 0) < WAIT_US


def _warning(member: MemberView, holders: list[Holder], *, stops: bool, prefix: str = "") -> str:
    is_offline = member.status == FAILED
    state = f"{member.name} {'is offline' if is_offline else 'has not confirmed the change'}"
    until = "it is back" if is_offline else "it has received it"
    stored = [holder for holder in holders if holder.number]
    names = sorted(prefix + holder.job_name for holder in stored or holders)
    jobs = shortlist(names, NAMED_MAX)
    if not stored:
        return f"{state}, and has not received {jobs} yet"
    if stops or all(holder.stage == "leaving" for holder in stored):
        return f"{state}, and keeps running {jobs} until {until}"
    return f"{state}, and keeps the previous settings of {jobs} until {until}"
