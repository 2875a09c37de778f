"""The in-memory part of the replicated log: the recent entries that followers may still need."""

from __future__ import annotations

from meshcron.formats.entries import CHAIN_START, chain
from meshcron.formats.rows import LogPosition, LogRow

KEPT_ENTRIES = 10_000
"""How many applied entries the log keeps for slow followers. A follower that is further behind gets a snapshot."""

KEPT_BYTES = 8 * 1024 * 1024
"""How many bytes of applied entries the log keeps. At ten thousand ticks a second, entries are large."""

HEAD_BYTES = 64
"""The overhead of one entry in an Append: its JSON header and its own frame. Counting it keeps a 300 KiB Append below
the limit of 4,096 frames, even with the smallest entries."""


class MemoryLog:
    """A contiguous range of log entries in memory. The base is the last compacted entry, just before the range."""

    def __init__(self, base_index: int, base_term: int | None, base_crc: int | None) -> None:
        self.base_index = base_index
        self.base_term = base_term
        """The term of the base entry; None = unknown, because the entry was compacted before the last restart."""
        self._base_crc = base_crc
        self._rows: list[LogRow] = []
        self._bytes = 0

    @staticmethod
    def load(rows: list[LogRow], applied: LogPosition) -> MemoryLog:
        """Build the log from stored rows. `applied` is the last applied entry."""
        if not rows and not applied.index:
            return MemoryLog(0, 0, CHAIN_START)
        if not rows:
            return MemoryLog(applied.index, applied.term, applied.crc)
        first = rows[0].index
        if first == 1:
            log = MemoryLog(0, 0, CHAIN_START)
        elif first == applied.index + 1:
            log = MemoryLog(applied.index, applied.term, applied.crc)
        else:
            log = MemoryLog(first - 1, None, None)
        for row in rows:
            log._push(row)
        return log

    @property
    def last_index(self) -> int:
        return self.base_index + len(self._rows)

    @property
    def last_term(self) -> int:
        """The term of the last entry; 0 for an empty log."""
        return self._rows[-1].term if self._rows else self.base_term or 0

    @property
    def last_crc(self) -> int:
        crc = self._rows[-1].crc if self._rows else self._base_crc
        assert crc is not None, "the base of an empty log is the applied entry"
        return crc

    def row(self, index: int) -> LogRow:
        """Return the entry at `index`, which must not have been compacted."""
        return self._rows[index - self.base_index - 1]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the log does not contain it."""
        if index == self.base_index:
            return self.base_term
        if self.base_index < index <= self.last_index:
            return self.row(index).term
        return None

    def crc_at(self, index: int) -> int | None:
        """Return the chained CRC of the entry at `index`, or None if the log does not contain it."""
        if index == self.base_index:
            return self._base_crc
        return self.row(index).crc if self.base_index < index <= self.last_index else None

    def append(self, term: int, body: bytes) -> LogRow:
        index = self.last_index + 1
        row = LogRow(index, term, chain(self.last_crc, index, term, body), body)
        self._push(row)
        return row

    def take(self, row: LogRow) -> bool:
        """Append an entry received from the leader. Returns False if its chained CRC does not match this log."""
        if row.crc != chain(self.last_crc, row.index, row.term, row.body):
            return False
        self._push(row)
        return True

    def truncate(self, first: int) -> None:
        """Remove the entries from index `first` on, because they conflict with the leader's log."""
        for row in self._rows[first - self.base_index - 1 :]:
            self._bytes -= len(row.body)
        del self._rows[first - self.base_index - 1 :]

    def after(self, index: int, bytes_max: int) -> tuple[LogRow, ...]:
        """Return the entries after `index`, up to `bytes_max` including headers, but at least one if any exists."""
        some: list[LogRow] = []
        size = 0
        for at in range(index - self.base_index, len(self._rows)):
            row = self._rows[at]
            size += HEAD_BYTES + len(row.body)
            if some and size > bytes_max:
                break
            some.append(row)
        return tuple(some)

    def cut(self, applied_index: int) -> int | None:
        """Compact applied entries once the log is twice its retention limit. Returns the new base index, or None."""
        applied = applied_index - self.base_index
        if applied <= 2 * KEPT_ENTRIES and self._bytes <= 2 * KEPT_BYTES:
            return None
        keep = self._kept(applied)
        if keep >= applied:
            return None
        return self.cut_through(applied_index - keep)

    def cut_through(self, index: int) -> int:
        """Remove the entries up to and including `index`, which must be in the log. Returns the new base index."""
        cut = index - self.base_index
        last = self._rows[cut - 1]
        self._bytes -= sum(len(row.body) for row in self._rows[:cut])
        del self._rows[:cut]
        self.base_index, self.base_term, self._base_crc = last.index, last.term, last.crc
        return last.index

    def _kept(self, applied: int) -> int:
        size = kept = 0
        while kept < min(applied, KEPT_ENTRIES):
            size += len(self._rows[applied - kept - 1].body)
            if size > KEPT_BYTES:
                break
            kept += 1
        return kept

    def reset(self, index: int, term: int, crc: int) -> None:
        """Empty the log, and make the last entry covered by a snapshot its base."""
        self.base_index, self.base_term, self._base_crc = index, term, crc
        self._rows.clear()
        self._bytes = 0

    def _push(self, row: LogRow) -> None:
        assert row.index == self.last_index + 1, "the log has a gap"
        self._rows.append(row)
        self._bytes += len(row.body)
