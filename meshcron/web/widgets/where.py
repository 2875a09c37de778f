"""Describes in words where a job runs."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from meshcron.domain.model import FACT_PREFIX, Job, lowest_count, without_counts
from meshcron.domain.tag_words import count_in_words, machine_of, machines_column, tags_in_words
from meshcron.service.cluster_views import ALIVE, FAILED, MemberView, fitting

HOST = f"{FACT_PREFIX}host"

NAMED_MAX = 4
"""A sentence names at most this many machines. For more, it gives their number."""


def wanted(job: Job) -> str:
    """For a column: `role=web`, `one of role=db`, `all machines`."""
    parent = job.parent_jobs[0] if job.on_parent and job.parent_jobs else ""
    return machines_column(job.tags or {}, is_monitor=job.is_monitor, on_parent=parent, container=job.container)


def available(members: Sequence[MemberView], *, with_offline: bool = False) -> list[MemberView]:
    """The members, with a sleeping one as online, because a run waits for it. `with_offline` counts all as online."""
    return [
        replace(member, status=ALIVE) if member.is_asleep or (with_offline and member.status == FAILED) else member
        for member in members
    ]


def found(job: Job, members: Sequence[MemberView], *, has_leader: bool = True) -> str:
    """For a sentence: `on one of db1, db2`, `on all 3 machines`, `on no machine: no machine is online`.

    A standalone job needs no machine online. Without a leader, this agent may be the one that is cut off.
    """
    if job.is_monitor:
        return "outside the cluster"
    if job.on_parent and job.parent_jobs:
        return f"on the machines where {job.parent_jobs[0]} ran"
    noun = "machines" if all(member.status == ALIVE for member in members) else "online machines"
    members = available(members, with_offline=job.standalone or not has_leader)
    alive = sum(member.status == ALIVE for member in members)
    fit = [member.name for member in fitting(job.tags, members)]
    count = lowest_count(job.tags)
    if not fit:
        return f"on no machine: {_no_match(job)}" if alive else "on no machine: no machine is online"
    names = named(fit)
    if job.container and len(fit) > 1:
        return f"on whichever of {names} has the container"
    if count and count < len(fit):
        return f"on {count_in_words(count)} of {names}"
    return f"on all {alive} {noun}" if len(fit) == alive > 1 else f"on {names}"


def _no_match(job: Job) -> str:
    """`no online machine is named nas and has the tag role=web`."""
    tags = without_counts(job.tags)
    conditions = [f"is named {tags.pop(HOST)}"] if HOST in tags else []
    if tags:
        listed = " ".join(f"{key}={value}" for key, value in tags.items())
        conditions.append(f"has the {'tag' if len(tags) == 1 else 'tags'} {listed}")
    return f"no online machine {' and '.join(conditions)}"


def named(machines: Collection[str]) -> str:
    """`nas, pi`, or `7 machines`."""
    return ", ".join(sorted(machines)) if len(machines) <= NAMED_MAX else f"{len(machines)} machines"


def tags_text(job: Job) -> str:
    """The job's tags as text, without the operating system tag, which only means "any machine"."""
    return tags_in_words(job.tags)


def tag_label(tag: str) -> str:
    """`role=web`, or `on nas`."""
    return f"on {machine}" if (machine := machine_of(tag)) else tag


def paused(tag: str) -> str:
    """`nas is paused`, `Machines with role=web are paused`, or without a tag `All schedules are paused`."""
    if machine := machine_of(tag):
        return f"{machine} is paused"
    return f"Machines with {tag} are paused" if tag else "All schedules are paused"
