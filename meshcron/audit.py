"""Who changed what: the note that an entry carries, and the record that is kept of it (core/catalog/audit_log.py)."""

from __future__ import annotations

from msgspec import Struct

from meshcron.model import Job

KEY = "audit "
"""The rows of `meta` that hold a record begin with this; the index of its entry follows."""

VIA = " via "
"""In an actor it stands between the caller's address and the agent that was called."""


class Note(Struct, frozen=True, array_like=True):
    """Who asked for a change, and for which."""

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
