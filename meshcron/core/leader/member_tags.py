"""Writes the tags and facts of the members into the log, once the cluster speaks protocol 2.

Heartbeats carry them, too, and are newer. The log is for a leader that has not heard a member: it knows what that
member should run, and records a tick for it as `skipped: agent down`. Before protocol 2 a leader has only its own copy
(core/members/descriptions.py).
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
"""The most bytes of tags and facts of one member. An agent of ours has 64 KiB of tags at most; more is not kept."""

ENTRY_BYTES_MAX = 200_000
"""The most bytes of tags and facts in one entry. The members that do not fit into it follow in the next one."""


class TagRecorder:
    """One term's entries about tags. They never raise the protocol: an older agent can still join."""

    def __init__(self, state: State, ledger: Log) -> None:
        self._state = state
        self._ledger = ledger
        self._is_proposed = False
        """An entry of ours is on its way through the log."""

    def watch(self, candidates: list[Candidate], turn: Turn) -> None:
        """Propose what the members say of themselves and the log does not know yet."""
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
