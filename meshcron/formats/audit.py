"""The types of the audit log, which records who changed what (core/catalog/state/audit_log.py)."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.model import Job

KEY = "audit "
"""The prefix of an audit record's key in the `meta` table. The log index of the record's entry follows."""

VIA = " via "
"""Separates the client's address from the name of the agent that received the request, in `Note.actor`."""


class Note(Struct, frozen=True, array_like=True):
    """Audit information attached to a log entry: the user who requested a change, and what the change was."""

    actor: str
    """`TOKEN@ADDRESS via AGENT`."""
    wall_us: int
    action: str
    """Such as `job.delete`."""
    name: str
    detail: str = ""


class Record(Struct, frozen=True, omit_defaults=True):
    """An audit record of a change that was applied."""

    index: int
    note: Note
    old: Job | None = None
    new: Job | None = None
    """The job before (`old`) and after (`new`) the change. Unchanged fields are left at their defaults."""
    replaced: int = 0
    """The revision of the job that an edit replaced; `index` is its new revision. Old records have 0."""
    revised: dict[int, int] = {}
    """The jobs that got the revision `index` without an edit: by uid, the revision that each had before."""
    is_ephemeral: bool = False
    """The job was ephemeral both before and after the change, where it existed. Old records have False."""


def key_of(index: int) -> str:
    """Return the `meta` key of the audit record for a log index. The keys sort in log order."""
    return f"{KEY}{index:019}"
