"""Moves what refers to a machine by its name, when that machine gets another name."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.pauses import Pauses
from meshcron.core.catalog.revisions import revise
from meshcron.core.catalog.state import assigned_tags
from meshcron.domain.model import HOST_TAG, Job, Member, named_machines, tag_and_count


def follow_name(context: EntryContext, pauses: Pauses, old: str, member: Member) -> None:
    """Let a stored member that was named `old` keep its assigned tags, its pause and its jobs."""
    state, new = context.state, member.name
    context.rows += assigned_tags.rename(state, old, new)
    if old == new:
        return
    context.applied.former_name = old
    if described := state.described.get(member.number):
        context.put_description(described)
    pauses.on_machine_renamed(old, new)
    for _, job in sorted(state.jobs.items()):
        if old in named_machines(job.job.tags, job.job.needs):
            revise(context, job, _renamed(job.job, old, new))


def _renamed(job: Job, old: str, new: str) -> Job:
    tags = job.tags
    if tags and tag_and_count(tags.get(HOST_TAG, ""))[0] == old:
        tags = tags | {HOST_TAG: new + tags[HOST_TAG].removeprefix(old)}
    return replace(job, tags=tags, needs=tuple(dict.fromkeys(new if name == old else name for name in job.needs)))
