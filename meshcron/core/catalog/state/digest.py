"""Detects diverged replicas with a running checksum of the rows that each one derives from the log.

Every 60 s the leader picks a log index, and all heartbeats report the checksum at that index. An agent that differs
from a majority of the voters has diverged, whatever the cause, and rejoins as a new node.
"""

from __future__ import annotations

import zlib
from collections import Counter, deque
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct, msgpack

from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import Heartbeat
from meshcron.formats.rows import MetaRow, Row

COMPARE_US = 60 * SECOND_US
"""The interval between checksum comparisons."""

BEGIN_EVERY = 100_000
"""The checksum is reset at each log index that is a multiple of this. Different builds of meshcron may write different
rows for the same entries, so after an upgrade the checksum is invalid until the next reset."""

KEPT = 2048
"""The number of recent checksums kept, because a follower learns the comparison index after it has passed it."""

KEY = "digest"
"""The key of the checksum in the `meta` table. It is included in snapshots."""

_encode = msgpack.Encoder().encode


def moved_row(meta: Mapping[str, str], index: int) -> MetaRow:
    """Return the row that keeps the stored checksum valid in a log that continues after `index`.

    Any value can start the checksum there, because all other replicas get it in a snapshot.
    """
    return MetaRow(KEY, f"{index} {meta.get(KEY, '').partition(' ')[2]}")


class Comparison(Struct, frozen=True):
    """The result of comparing this agent's state checksum with those of the voters."""

    differ: frozenset[str] = frozenset()
    """The node ids of the voters whose checksum differs from this agent's."""
    odd: bool = False
    """True if a majority of the voters agrees on a different checksum."""


class Digest:
    """The running checksum of one replica's state, and the log index at which replicas compare it."""

    def __init__(self, build: str, meta: Mapping[str, str], applied_index: int) -> None:
        """`build` identifies this version of meshcron. `meta` holds the stored `meta` rows."""
        self._build = build
        self.asked_index = 0
        """The log index that the leader has picked for the comparison, or 0 if it has picked none yet."""
        self._asked_boot_us = 0
        self.load(meta, applied_index)

    def load(self, meta: Mapping[str, str], applied_index: int) -> None:
        """Restore the checksum from the `meta` rows of the database or of a snapshot."""
        index, crc, build = (*meta.get(KEY, "").split(" ", 2), "", "", "")[:3]
        self._index = applied_index
        self._is_valid = not applied_index or (index == str(applied_index) and build == self._build)
        self._crc = int(crc) if self._is_valid and applied_index else 0
        self._kept: deque[int] = deque([self._crc if self._is_valid else 0], maxlen=KEPT)

    def add(self, index: int, rows: Sequence[Row]) -> None:
        """Update the checksum with the rows of the next applied entry. The order of the rows does not matter."""
        if index % BEGIN_EVERY == 0:
            self._crc, self._is_valid = 0, True
        some = sum([zlib.crc32(_encode(row)) for row in rows])
        self._crc = zlib.crc32(some.to_bytes(8, "big"), self._crc) or 1
        self._index = index
        self._kept.append(self._crc if self._is_valid else 0)

    def row(self) -> MetaRow:
        """Return the `meta` row that stores the checksum. It is written together with the rows of the last entry."""
        return MetaRow(KEY, f"{self._index} {self._crc} {self._build if self._is_valid else ''}")

    def at(self, index: int) -> int:
        """Return the checksum after the entry at `index`; 0 if it is not computed yet, no longer kept, or invalid."""
        back = self._index - index
        return self._kept[-1 - back] if index and 0 <= back < len(self._kept) else 0

    # Comparison

    def pick_index(self, now_boot_us: int) -> None:
        """On the leader, pick the current log index for the next comparison if one is due."""
        if now_boot_us - self._asked_boot_us >= COMPARE_US:
            self._asked_boot_us, self.asked_index = now_boot_us, self._index

    @property
    def compared(self) -> int:
        """This agent's checksum at the log index that the leader has picked for the comparison."""
        return self.at(self.asked_index)

    def differs_from(self, beat: Heartbeat) -> bool:
        """Whether the checksum in a heartbeat differs from this agent's. This is a cheap check before a full
        comparison."""
        return beat.digest not in (0, self.compared) and beat.digest_index == self.asked_index and bool(self.compared)

    def compare(self, beats: Collection[Heartbeat], voters: frozenset[str]) -> Comparison:
        """Compare this agent's checksum with those in `beats`, the last heartbeats of the voters that run the same
        build."""
        ours = self.compared
        if not ours:
            return Comparison()
        digests = {
            beat.profile.node_id: beat.digest for beat in beats if beat.digest_index == self.asked_index and beat.digest
        }
        others = Counter(digest for digest in digests.values() if digest != ours)
        odd = any(2 * count > len(voters) for count in others.values())
        return Comparison(frozenset(node_id for node_id, digest in digests.items() if digest != ours), odd)
