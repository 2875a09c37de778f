"""Folding rows into batches of a few statements has the same effect as applying the rows one by one."""

from __future__ import annotations

import sqlite3
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.domain.model import Execution, Member, Status, Token
from meshcron.formats.entries import chain
from meshcron.formats.rows import (
    BallotRow,
    CallRow,
    Drop,
    DropHistory,
    ExecutionRow,
    JobRow,
    JobStateRow,
    LogCut,
    LogRow,
    MarkRow,
    MemberRow,
    MetaRow,
    PendingRow,
    Row,
    SeenRow,
    SpecRow,
    StandaloneRow,
    TokenRow,
)
from meshcron.store.batch import fold
from meshcron.store.log import LogBase, read_base, write_log
from meshcron.store.shapes import BY_TABLE, SHAPES
from meshcron.store.statements import STANDALONE_TABLE, schema, write_rows
from tests.unit.store.pruning_model import pruned_by

SMALL = st.integers(0, 3)
TEXT = st.text(alphabet="ab\0é😀", max_size=3)


def names(prefix: str) -> st.SearchStrategy[str]:
    return st.integers(0, 2).map(lambda n: f"{prefix}{n}")


EXECUTIONS = st.builds(
    lambda number, uid, status, index, finished, tail: ExecutionRow(
        Execution(
            id=f"e{number}",
            uid=uid,
            run_id="r",
            index=index,
            revision=1,
            attempt=1,
            trigger="schedule",
            scheduled_wall_us=5,
            due_cluster_us=0,
            start_by_cluster_us=0,
            status=status,
            finished_wall_us=finished,
            output_tail=tail,
            env={"A": tail} if finished else None,
        )
    ),
    st.integers(0, 7),
    st.integers(1, 2),
    st.sampled_from([Status.ARMED, Status.RUNNING, Status.SUCCESS, Status.LOST]),
    st.integers(1, 4),
    st.integers(0, 9),
    TEXT,
)
PUTS: st.SearchStrategy[Row] = st.one_of(
    EXECUTIONS,
    st.builds(BallotRow, SMALL, TEXT),
    st.builds(MarkRow, SMALL, SMALL, SMALL),
    st.builds(MetaRow, names("k"), TEXT),
    st.builds(JobRow, SMALL, SMALL, TEXT, TEXT, st.booleans(), st.booleans(), SMALL),
    st.builds(JobStateRow, SMALL, SMALL, SMALL, SMALL, SMALL, SMALL, SMALL, SMALL, TEXT, SMALL),
    st.builds(lambda key, text: PendingRow(key, 1, "retry", "r", 1, "retry", 1, 2, "n", text), names("o"), TEXT),
    st.builds(lambda key, n, text: CallRow(key, n, n, "job", text), names("c"), SMALL, TEXT),
    st.builds(lambda key, n: MemberRow(Member(node_id=key, name="m", number=n, voter=n > 1)), names("m"), SMALL),
    st.builds(
        lambda key, n: TokenRow(Token(id=key, name="t", role="admin", sha256="s", created_wall_us=n)), names("t"), SMALL
    ),
    st.builds(lambda key, n, b: SeenRow(key, "s", n, n, n, n, n, b, "o", "r"), names("s"), SMALL, st.booleans()),
    st.builds(SpecRow, names("d"), TEXT),
    st.builds(StandaloneRow, names("l"), TEXT),
)
DROPS: st.SearchStrategy[Row] = st.one_of(
    st.builds(lambda keys: Drop("executions", tuple(keys)), st.lists(st.integers(0, 7).map(lambda n: f"e{n}"))),
    st.builds(lambda keys: Drop("jobs", tuple(keys)), st.lists(st.tuples(SMALL, SMALL))),
    st.builds(lambda keys: Drop("job_states", tuple(keys)), st.lists(SMALL)),
    st.builds(lambda keys: Drop("meta", tuple(keys)), st.lists(names("k"))),
    st.builds(lambda keys: Drop("owed", tuple(keys)), st.lists(names("o"))),
    st.builds(lambda keys: Drop("calls", tuple(keys)), st.lists(names("c"))),
    st.builds(lambda keys: Drop("seen", tuple(keys)), st.lists(names("s"))),
    st.builds(lambda keys: Drop("standalone", tuple(keys)), st.lists(names("l"))),
    st.builds(DropHistory, st.integers(1, 2), st.integers(0, 3), st.integers(0, 9)),
)
ROWS = st.lists(st.one_of(PUTS, DROPS), max_size=25)


def one_by_one(rows: list[Row]) -> dict[str, dict[Any, Any]]:
    """A simple model of the store: applies the rows in order to dictionaries."""
    tables: dict[str, dict[Any, Any]] = {}
    for row in rows:
        match row:
            case Drop():
                for key in row.keys:
                    tables.setdefault(row.table, {}).pop(key, None)
            case DropHistory():
                kept = tables.setdefault("executions", {})
                for gone in pruned_by(row, [found.execution for found in kept.values()]):
                    del kept[gone.id]
            case LogRow() | LogCut():
                raise AssertionError
            case _:
                shape = SHAPES[type(row)]
                tables.setdefault(shape.table, {})[shape.key(row)] = row
    return {table: rows for table, rows in tables.items() if rows}


def database() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    connection.executescript(schema())
    return connection


def write(connection: sqlite3.Connection, rows: list[Row]) -> None:
    end = LogBase()
    for batch in fold(rows):
        write_rows(connection, batch)
        end = write_log(connection, end, batch.log)


def contents(connection: sqlite3.Connection) -> dict[str, dict[Any, Any]]:
    connection.execute(STANDALONE_TABLE)  # it is created with its first row
    found = {}
    for shape in BY_TABLE.values():
        sql = f"SELECT {', '.join(shape.columns)} FROM {shape.table}"
        rows = shape.rows(connection.execute(sql).fetchall())
        if rows:
            found[shape.table] = {shape.key(row): row for row in rows}
    return found


@pytest.mark.slow
@settings(max_examples=400)
@given(st.lists(ROWS, max_size=3))
def test_writing_rows_in_batches_gives_the_same_database_as_writing_them_one_by_one(groups: list[list[Row]]) -> None:
    """The test generates random sequences of writes, deletions and history prunings, and applies each sequence in both
    ways."""
    connection = database()
    for rows in groups:
        write(connection, rows)
    assert contents(connection) == one_by_one([row for rows in groups for row in rows])
    connection.close()


def test_database_writes_that_do_not_conflict_are_combined_into_one_batch() -> None:
    """A leader's usual writes and deletes do not conflict, so they can go to the database in one pass."""
    rows: list[Row] = [
        MetaRow("k", "1"),
        Drop("meta", ("k",)),
        MetaRow("k", "2"),
        DropHistory(1, 3, 0),
        DropHistory(2, 3, 0),
    ]
    assert len(list(fold(rows))) == 1


@pytest.mark.parametrize("after", ["an execution of that job", "another drop of it", "a drop by id"])
def test_pruning_the_history_of_a_job_is_not_batched_with_a_later_change_to_that_history(
    after: str, build: Any
) -> None:
    """Database writes are combined into batches, which may reorder them. Pruning keeps a job's newest executions, so it
    could keep the wrong ones if a later change were in the same batch."""
    rows: dict[str, Row] = {
        "an execution of that job": build.execution(1),
        "another drop of it": DropHistory(1, 2, 0),
        "a drop by id": Drop("executions", ("x",)),
    }
    assert len(list(fold([build.execution(2), DropHistory(1, 3, 0), rows[after]]))) == 2
    assert len(list(fold([build.execution(2), DropHistory(1, 3, 0), build.execution(3, uid=2)]))) == 1


class Log:
    """A model of the log as a list, with the operations that the core can request."""

    def __init__(self) -> None:
        self.base = LogBase()
        self.rows: list[LogRow] = []

    def append(self, index: int, body: bytes) -> LogRow:
        self.rows = [row for row in self.rows if row.index < index]
        before = self.rows[-1].crc if self.rows else self.base.crc
        row = LogRow(index, 1, chain(before or 0, index, 1, body), body)
        self.rows.append(row)
        return row

    def cut(self, index: int) -> LogCut:
        gone = [row for row in self.rows if row.index <= index]
        if gone:
            self.base = LogBase(gone[-1].index, gone[-1].term, gone[-1].crc)
        self.rows = self.rows[len(gone) :]
        return LogCut(index)

    @property
    def last(self) -> int:
        return self.rows[-1].index if self.rows else self.base.index


@pytest.mark.slow
@settings(max_examples=300)
@given(st.data())
def test_log_appends_truncations_and_compactions_are_applied_in_order(data: st.DataObject) -> None:
    """Random operations in groups of any size give the same log as a simple model."""
    connection, log, end = database(), Log(), LogBase()
    for _ in range(data.draw(st.integers(1, 3), label="groups")):
        rows: list[Row] = []
        for _ in range(data.draw(st.integers(0, 8), label="rows")):
            if data.draw(st.booleans(), label="append"):
                index = data.draw(st.integers(log.base.index + 1, log.last + 1), label="index")
                rows.append(log.append(index, data.draw(st.binary(max_size=3))))
            else:
                rows.append(log.cut(data.draw(st.integers(0, log.last), label="cut")))
        for batch in fold(rows):
            end = write_log(connection, end, batch.log)
    assert [LogRow(*found) for found in connection.execute("SELECT * FROM log ORDER BY idx")] == log.rows
    assert read_base(connection) == log.base
    assert end.index == log.last
    connection.close()
