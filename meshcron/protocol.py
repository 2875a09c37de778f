"""The protocols of a cluster: what an agent can read and write in the log.

Agents of protocol n and n + 1 work together. Each agent announces in its profile the highest protocol that it speaks.
The cluster speaks the protocol of the last `ProtocolVersion` entry, which a leader writes once all members announced
that protocol. Before that entry, nobody writes an entry kind or a field of a later protocol. An agent that meets an
entry it does not know stops: if it skipped the entry, its state would differ from everybody else's.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache

from msgspec import MsgspecError, Struct, structs

from meshcron import entries
from meshcron.entries import Entry, JobPut, ProtocolVersion
from meshcron.errors import NewerProtocol
from meshcron.model import Job
from meshcron.rows import Loaded

FIRST = 1
"""What a cluster speaks before any `ProtocolVersion`."""

REMEDY = "upgrade meshcron on this machine; nothing was changed here"


class Vocabulary(Struct, frozen=True):
    """What one build of the agent speaks."""

    protocol: int
    """The highest, and all below."""
    read: Callable[[bytes], Entry]
    """Raises MsgspecError for a kind that this build does not know."""
    kinds: Mapping[type[Struct], int] = {}
    """Kinds that came after the first protocol, and with which."""
    fields: Mapping[type[Struct], Mapping[str, int]] = {}
    """The protocol of each field that an older kind of entry, or a job, got later. An entry without one means its
    default."""

    unasked: int = FIRST
    """The last protocol that also changes what older entries come to. No request asks for that, so the leader raises
    the protocol up to this one by itself."""

    def decode(self, body: bytes) -> Entry:
        """The entry of logged bytes. Raises NewerProtocol."""
        try:
            entry = self.read(body)
        except MsgspecError as error:
            raise NewerProtocol(f"the log holds an entry that this agent cannot read ({error}): {REMEDY}") from None
        if isinstance(entry, ProtocolVersion):
            self.refuse_newer(entry.protocol)
        return entry

    def needs(self, entry: Entry) -> int:
        """The first protocol that has all of an entry."""
        fields = self._fields_need(entry)
        if isinstance(entry, JobPut):
            fields = max(fields, self._fields_need(entry.job))
        return max(self.kinds.get(type(entry), FIRST), fields)

    def _fields_need(self, value: Struct) -> int:
        """The first protocol that has all fields of a value that differ from their default."""
        later = self.fields.get(type(value))
        if not later:
            return FIRST
        defaults = _defaults(type(value))
        return max([FIRST, *(since for name, since in later.items() if getattr(value, name) != defaults[name])])

    def refuse_newer(self, protocol: int) -> None:
        """The cluster speaks this. Raises NewerProtocol where this build does not."""
        if protocol > self.protocol:
            raise NewerProtocol(f"the cluster speaks protocol {protocol}, this agent only {self.protocol}: {REMEDY}")

    def refuse_newer_disk(self, loaded: Loaded) -> None:
        """Check what an earlier start left: a later version may have written it. Raises NewerProtocol."""
        self.refuse_newer(protocol_of(loaded.meta))
        applied = int(loaded.meta.get("applied", "0").split()[0])
        for row in loaded.log:
            if row.index > applied:
                self.decode(row.body)


@cache
def _defaults(kind: type[Struct]) -> Mapping[str, object]:
    """The defaults of the fields of an entry or a job. To look them up takes longer than to apply an entry."""
    return {field.name: field.default for field in structs.fields(kind)}


def protocol_of(meta: Mapping[str, str]) -> int:
    """What the cluster of a catalog speaks, by the catalog's scalars."""
    return int(meta.get("protocol", FIRST))


PROTOCOL = 3
"""The highest that this build speaks."""

KINDS: dict[type[Struct], int] = {
    entries.MemberTags: 2,
    entries.ResourcePut: 3,
    entries.ResourceDelete: 3,
    entries.Overdue: 3,
    entries.SummaryDue: 3,
    entries.NoticeTry: 3,
    entries.NoticeOutcome: 3,
}
"""Kinds of entries that came after the first protocol, and with which."""

JOB_FIELDS: dict[str, int] = {
    **dict.fromkeys(("crontab_days", "parameters"), 2),
    **dict.fromkeys(("listed", "lock", "secrets", "notify", "paused_until", "paused_by"), 3),
    **dict.fromkeys(("blackout", "skip", "weeks", "jitter", "executor"), 3),
}
"""Fields of a job that came after the first protocol, and with which. JSON has the same names."""

ENTRY_FIELDS: dict[type[Struct], dict[str, int]] = {
    entries.Intents: {"named": 3},
    entries.Queued: {"named": 3},
    entries.Pause: {"until_wall_us": 3, "tag": 3, "by": 3},
    entries.Skip: {"joins": 3},
    entries.StopEntry: {"reason": 3},
}
"""Fields of entries that came after the first protocol, and with which."""

UNASKED = 3
"""With protocol 3, runs wait for machines that are down (core/catalog/away.py)."""

VOCABULARY = Vocabulary(PROTOCOL, entries.decode, KINDS, {Job: JOB_FIELDS, **ENTRY_FIELDS}, UNASKED)
"""This build's."""
