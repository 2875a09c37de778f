"""Merges a sequence of row changes into batches, so that they can be written with few SQL statements.

A batch keeps only the last row for each key, and the net change of the Raft log. Writing it has the same effect as
writing its rows one by one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from meshcron.formats.rows import Drop, DropHistory, ExecutionRow, KeyedRow, LogCut, LogRow, Row
from meshcron.store.shapes import SHAPES, Key


class LogChange:
    """The combined effect of several changes to the Raft log.

    It is applied in three steps: remove the entries from index `truncate_from` on, append `rows`, and remove the oldest
    entries up to index `cut`.
    """

    __slots__ = ("cut", "erase", "rows", "truncate_from")

    def __init__(self) -> None:
        self.truncate_from: int | None = None
        """The lowest index written. Existing entries from this index on are discarded."""
        self.rows: list[LogRow] = []
        self.cut: int | None = None
        self.erase = False
        """Whether removed entries must also be erased from the WAL file; see LogCut."""

    def append(self, row: LogRow) -> None:
        """Add a log entry, discarding all entries with the same or a higher index: the leader never committed those."""
        while self.rows and self.rows[-1].index >= row.index:
            self.rows.pop()
        self.rows.append(row)
        if self.truncate_from is None or row.index < self.truncate_from:
            self.truncate_from = row.index


class Batch:
    """Rows that are written together. `puts` maps each table and key to the row to write, or to None for a deletion."""

    __slots__ = ("history", "log", "puts")

    def __init__(self) -> None:
        self.puts: dict[str, dict[Key, KeyedRow | None]] = {}
        self.history: dict[int, DropHistory] = {}
        """The old executions to delete for each job, after all rows are written."""
        self.log = LogChange()

    def add(self, row: Row) -> bool:
        """Add a row to the batch, and return True.

        Returns False without adding the row if it must be written after this batch to have the right effect.
        """
        match row:
            case LogRow():
                return self._append(row)
            case LogCut():
                self.log.cut = max(row.index, self.log.cut or 0)
                self.log.erase |= row.erase
            case ExecutionRow():
                return self._put_execution(row)
            case Drop():
                return self._drop(row)
            case DropHistory():
                return self._drop_history(row)
            case _:
                self._put(row)
        return True

    def _append(self, row: LogRow) -> bool:
        if self.log.cut is not None and row.index <= self.log.cut:
            return False
        self.log.append(row)
        return True

    def _put(self, row: KeyedRow) -> None:
        shape = SHAPES[type(row)]
        self.puts.setdefault(shape.table, {})[shape.key(row)] = row

    def _put_execution(self, row: ExecutionRow) -> bool:
        if row.execution.uid in self.history:
            return False
        self.puts.setdefault("executions", {})[row.execution.id] = row
        return True

    def _drop(self, drop: Drop) -> bool:
        if drop.table == "executions" and self.history:
            return False  # this deletion could change which executions are the newest
        self.puts.setdefault(drop.table, {}).update(dict.fromkeys(drop.keys))
        return True

    def _drop_history(self, drop: DropHistory) -> bool:
        if drop.uid in self.history:
            return False
        self.history[drop.uid] = drop
        return True


def fold(rows: Iterable[Row]) -> Iterator[Batch]:
    """Group rows into batches that have the same effect as writing the rows in order.

    There is nearly always one batch.
    """
    batch = Batch()
    for row in rows:
        if not batch.add(row):
            yield batch
            batch = Batch()
            batch.add(row)
    yield batch
