"""Records the tags and host attributes of the members in the log, from protocol 2 on.

Heartbeats carry newer values. The log serves a leader that has had no heartbeat from a member: it still knows which
jobs the member should run, and records their ticks as `skipped: agent down`. Before protocol 2, a leader has only its
local cache (core/members/descriptions.py).
"""

from __future__ import annotations

from meshcron.core.catalog.state.state import State
from meshcron.core.chunks import json_bytes
from meshcron.core.leader.scheduling.selector import Candidate
from meshcron.core.ledger.interface import Log
from meshcron.core.turn import Turn
from meshcron.formats import entries
from meshcron.formats.entries import Described

DESCRIBED_BYTES_MAX = 128 * 1024
"""The maximum size of one member's tags and host attributes; more is not recorded. A valid agent has at most 64 KiB."""

ENTRY_BYTES_MAX = 200_000
"""The maximum size of the tags and host attributes in one entry. The remaining members follow in the next entry."""


class TagRecorder:
    """Proposes MemberTags entries. They never raise the protocol version, so that older agents can still join."""

    def __init__(self, state: State, ledger: Log) -> None:
        self._state = state
        self._ledger = ledger
        self._is_proposed = False
        """True while a proposed MemberTags entry is not applied yet."""

    def watch(self, candidates: list[Candidate], turn: Turn) -> None:
        """Propose an entry with the reported tags and host attributes that differ from those in the log."""
        if self._is_proposed or not self._ledger.can_propose(turn.now.boot_us):
            return
        if not self._ledger.speaks(entries.MemberTags):
            return
        items: list[Described] = []
        size = 0
        for one in candidates:
            said = Described(one.number, one.tags, one.facts)
            if not one.is_heard or self._state.described.get(one.number) == said:
                continue
            bytes_ = json_bytes(said)
            if bytes_ <= DESCRIBED_BYTES_MAX and size + bytes_ <= ENTRY_BYTES_MAX:
                items.append(said)
                size += bytes_
        if items:
            self._is_proposed = True
            self._ledger.propose(entries.MemberTags(tuple(items)), turn)

    def applied(self) -> None:
        self._is_proposed = False
