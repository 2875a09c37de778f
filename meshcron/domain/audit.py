"""The types of the audit log, which records who changed what (core/catalog/state/audit_log.py)."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.model import Job

KEY = "audit "
"""The prefix of an audit record's key in `meta`. The index of the record's entry follows."""

VIA = " via "
"""Separates the caller's address from the called agent in `Note.actor`."""


class Note(Struct, frozen=True, array_like=True):
    """Who asked for which change. A log entry carries this note."""

    actor: str
    """`TOKEN@ADDRESS via AGENT`."""
    wall_us: int
    action: str
    """Such as `job.delete`."""
    name: str
    detail: str = ""


class Record(Struct, frozen=True, omit_defaults=True):
    """A change that took effect."""

    index: int
    note: Note
    old: Job | None = None
    new: Job | None = None
    """A job before and after. Fields that are equal in both are at their default."""


def key_of(index: int) -> str:
    """The key in `meta` of a record. Keys sort as the log does."""
    return f"{KEY}{index:019}"
