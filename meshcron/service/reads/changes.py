"""Reads the changes of jobs from the audit log, and follows each job across its renames."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Container
from contextlib import suppress
from typing import Annotated, Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.formats.audit import Record
from meshcron.pacing import paced
from meshcron.service.caller import Caller
from meshcron.service.edits import NOT_EDITS
from meshcron.service.reads.audit import entry_of, records_before
from meshcron.service.reads.audit_names import renamed_from
from meshcron.service.reads.executions import DISK_POLL_SECONDS
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Time, about
from meshcron.service.schema.query import INDEX_MAX, Query
from meshcron.service.service import Service

ACTIONS = ("create", "change", "rename", "delete")

DISK_WAIT_SECONDS = 2.0
"""How long to wait for the newest records to reach the disk."""


class JobChange(Struct, frozen=True):
    """One change of a job."""

    id: int
    at: Time
    who: Annotated[str, about("The name of a token or user. A remembered device is `DEVICE (TOKEN)`.")]
    action: Annotated[str, about("create, change, rename or delete.")]
    name: Annotated[str, about("The name of the job after this change.")]
    detail: str
    fields: Annotated[list[str], about("The fields that an edit has changed.")]
    values: Annotated[dict[str, list[Any]], about("Their old and new values. Empty unless the caller is an admin.")]
    obstacle: Annotated[str, about("Why the change cannot be reverted. If empty, a dry run checks the rest.")]


class Identity(NamedTuple):
    """A job under its last name. `uid` is 0 if it was deleted."""

    name: str
    uid: int = 0


class Step(NamedTuple):
    """An audit record of a job. `old` and `new` are its values, adjusted to all later renames."""

    record: Record
    action: str
    job: Identity
    old: Job | None
    new: Job | None


async def steps(service: Service) -> AsyncIterator[Step]:
    """Yields the records that create, edit, rename or delete a job, newest first.

    A record has only the name that its job had at the time, so this tracks which job had each name.
    """
    index, uids = service.index(), dict(service.catalog.uids)
    with suppress(TimeoutError):
        async with asyncio.timeout(DISK_WAIT_SECONDS):
            while service.tables.applied_index() < index:  # noqa: ASYNC110 - the tables have no event for this
                await asyncio.sleep(DISK_POLL_SECONDS)
    earlier: dict[str, Identity] = {}

    def identity(name: str) -> Identity:
        return earlier.get(name) or Identity(name, uids.get(name, 0))

    async for record in paced(records_before(service, index + 1)):
        name, action = record.note.name, record.note.action.removeprefix("job.")
        if action not in ACTIONS:
            continue
        if action == "delete" or identity(name).uid > record.index:  # a uid is the index of the job's creation
            earlier[name] = Identity(name)
        job = identity(name)
        old, new = (definition and _renamed(definition, name, identity) for definition in (record.old, record.new))
        if all(definition.listed for definition in (old, new) if definition):
            yield Step(record, action, job, old, new)
        if action == "rename":
            earlier[name], earlier[renamed_from(record.note)] = Identity(name), job


def _renamed(job: Job, name: str, identity: Callable[[str], Identity]) -> Job:
    """What later renames make of the definition of the job `name`: it follows its parents, and keeps its times."""
    last = identity(name).name
    seed = job.schedule_seed or ("" if name == last else name)
    parents = tuple(dict.fromkeys(identity(parent).name for parent in job.parent_jobs))
    return replace(job, parent_jobs=parents, schedule_seed=seed)


async def former_jobs(service: Service, names: Container[str]) -> dict[str, Job]:
    """The job that last had each of these unused names, as far as the audit log shows."""
    deleted, found = dict[Identity, Job | None](), dict[str, Job | None]()
    async for step in steps(service):
        if step.action == "delete":
            deleted[step.job] = step.old
        elif step.action != "rename":
            continue
        name = renamed_from(step.record.note) if step.action == "rename" else step.record.note.name
        if name in names and name not in found:
            view = service.job_by_uid(step.job.uid) if step.job.uid else None
            found[name] = view.job if view else deleted.get(step.job)
    return {name: job for name, job in found.items() if job}


def obstacle(step: Step) -> str:
    """Why a change cannot be reverted, as far as its own record shows; otherwise ""."""
    if step.action == "create":
        return "this change created the job. Delete the job instead"
    if step.action == "rename":
        return "a revert keeps the name. Rename the job instead"
    if step.old is None:
        return "the values were too large for the audit log. Use an export or a backup instead"
    if step.new and not step.job.uid:
        return "the job was deleted later. Revert the deletion, and then edit the job"
    if step.new and entry_of(step.record).fields.keys() <= NOT_EDITS:
        return "a revert does not enable, disable, pause or resume a job. Do that directly"
    return ""


async def job_changes(service: Service, caller: Caller, query: Query, count: int) -> list[JobChange]:
    """The newest changes that pass the filters `before`, `name` and `action`. Old values can contain passwords.

    The letter case of `name` counts only if a job has exactly that name, because its page lists only its own changes.
    """
    before, name, action = query.whole("before", 1) or INDEX_MAX, query.text("name") or "", query.text("action")
    fold: Callable[[str], str] = str if service.job_uid(name) else str.casefold
    actions = (fields.choice(*ACTIONS)(action, "action"),) if action else ACTIONS
    found: list[JobChange] = []
    async for step in steps(service):
        if step.record.index >= before or step.action not in actions or (name and fold(name) != fold(step.job.name)):
            continue
        entry = entry_of(step.record)
        if step.old and step.new and not entry.fields:  # an acknowledgment
            continue
        edited = entry.fields if step.action == "change" else {}
        who, values = entry.user or entry.who, edited if caller.may("admin") else {}
        found.append(
            JobChange(entry.id, entry.at, who, step.action, entry.name, entry.detail, [*edited], values, obstacle(step))
        )
        if len(found) == count:
            break
    return found
