"""Searches the audit log: who changed what, from where, with the old and new values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any

from msgspec import Struct

from meshcron.domain.acknowledgment import SEEN
from meshcron.domain.rotation import KIND as CLUSTER_KEY
from meshcron.formats.audit import VIA, Record
from meshcron.pacing import paced
from meshcron.service.caller import LOCAL, LOCAL_TOKEN, split_device, split_local
from meshcron.service.reads.audit_names import NameFilter, joined_machine
from meshcron.service.schema.job_files import compact
from meshcron.service.schema.json_types import about
from meshcron.service.schema.query import INDEX_MAX, Query
from meshcron.service.service import Service
from meshcron.text.times import instant_text
from meshcron.vault import DATA_KEY

PAGE_ROWS = 50
"""The number of records in one database query."""


class AuditEntry(Struct, frozen=True):
    """One change."""

    id: int
    at: str
    who: Annotated[str, about("The name of a token or user. A remembered device is `DEVICE (TOKEN)`.")]
    user: Annotated[str, about("With the local token: the Unix user that the client reported. Not verified.")]
    address: str
    agent: str
    action: str
    name: str
    detail: str
    fields: dict[str, list[Any]]
    """Job field -> its old and new value; null is the default value."""


async def search(service: Service, query: Query, count: int) -> list[AuditEntry]:
    """The newest changes that pass the filters `before`, `name`, `who` and `action`, in any letter case."""
    before = query.whole("before", 1) or INDEX_MAX
    name, who, action = ((query.text(key) or "").strip().casefold() for key in ("name", "who", "action"))
    name_filter, found = NameFilter(name), list[AuditEntry]()
    # The renames that lead to a name may be on an earlier page.
    async for record in paced(records_before(service, INDEX_MAX if name else before)):
        if len(found) == count:
            break
        if (name and not name_filter.take(record.note)) or record.index >= before:
            continue
        entry = entry_of(record)
        authors = (entry.who, entry.user, *split_device(entry.who), joined_machine(record.note))
        if entry.action.startswith(action) and (not who or who in map(str.casefold, authors)):
            found.append(entry)
    return found


def records_before(service: Service, index: int) -> Iterator[Record]:
    """Yields the records before a log index, newest first."""
    while records := service.tables.audit(index, PAGE_ROWS):
        yield from records
        index = records[-1].index


def entry_of(record: Record) -> AuditEntry:
    """Converts a stored record to its API form."""
    note = record.note
    who, _, where = note.actor.rpartition("@")
    address, _, agent = where.partition(VIA)
    old, new = (compact(job) if job else {} for job in (record.old, record.new))
    fields = {key: [old.get(key), new.get(key)] for key in old | new if key != "name" and old.get(key) != new.get(key)}
    action, name = note.action, note.name
    was_seen, seen = ((job.metadata or {}).get(SEEN) if job else None for job in (record.old, record.new))
    if not fields and seen not in {None, was_seen}:
        action = "job.seen"
    if name.startswith(DATA_KEY):
        action, name = action.replace("secret", "secrets_key"), ""
    if action.startswith(CLUSTER_KEY):
        action, name = f"{CLUSTER_KEY}.rotate", ""
    who, user = (LOCAL_TOKEN, split_local(who)[1]) if who.startswith(LOCAL) else (who, "")
    return AuditEntry(
        record.index, instant_text(note.wall_us), who, user, address, agent, action, name, note.detail, fields
    )
