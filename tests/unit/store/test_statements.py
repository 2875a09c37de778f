"""The SQL of the store: every query is used, and writes need few statements and preserve values exactly."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshcron.domain.model import OPEN_STATUSES
from meshcron.formats.rows import DropHistory, MetaRow, Row
from meshcron.store import statements
from meshcron.store.batch import fold
from meshcron.store.shapes import SHAPES
from meshcron.store.statements import queries, schema

SOURCES = "\n".join(path.read_text() for path in sorted(Path(statements.__file__).parent.rglob("*.py")))


@pytest.fixture
def connection() -> Iterator[sqlite3.Connection]:
    made = sqlite3.connect(":memory:", isolation_level=None)
    made.executescript(schema())
    yield made
    made.close()


def write(connection: sqlite3.Connection, rows: list[Row]) -> list[str]:
    """Writes the rows, and returns the SQL statements that were executed."""
    seen: list[str] = []
    connection.set_trace_callback(seen.append)
    for batch in fold(rows):
        statements.write_rows(connection, batch)
    connection.set_trace_callback(None)
    return seen


def test_writing_500_rows_takes_at_most_12_statements(connection: sqlite3.Connection, build: Any) -> None:
    """A busy event loop takes the GIL between any two statements, so one statement for each row would be slow."""
    assert len(write(connection, [build.execution(n) for n in range(500)])) <= 12
    assert connection.execute("SELECT count(*) FROM executions").fetchone() == (500,)


@pytest.mark.parametrize("count", [1, 2, 3, 63, 64, 65, 127, 1025])
def test_a_bulk_insert_of_any_size_writes_every_row(connection: sqlite3.Connection, count: int) -> None:
    """Rows are inserted with SQL statements that each take a fixed number of rows. The rows that are left over after
    the last full statement must be inserted too."""
    write(connection, [MetaRow(f"k{n}", "v") for n in range(count)])
    assert connection.execute("SELECT count(*) FROM meta").fetchone() == (count,)


def test_multi_row_statements_stay_within_the_parameter_limit() -> None:
    """Prepared statements must stay small. The number of rows in each is a power of two."""
    for shape in SHAPES.values():
        rows = [tuple([0] * len(shape.columns))] * 5000
        assert all(
            len(part) * len(shape.columns) <= statements.PARAMETERS_MAX
            for part in statements._cut(rows, len(shape.columns))
        )
        assert {len(part) for part in statements._cut(rows, len(shape.columns))} <= {2**n for n in range(12)}


def test_text_with_a_nul_is_kept_whole(connection: sqlite3.Connection, build: Any) -> None:
    """Job output can contain any character. SQLite's JSON functions would truncate the text at the NUL."""
    write(connection, [build.execution(1, output_tail="a\0b\0")])
    stored = connection.execute("SELECT output_tail FROM executions").fetchone()[0]
    assert stored == "a\0b\0"


def test_pruning_history_uses_the_index_by_job(connection: sqlite3.Connection) -> None:
    """Pruning one job must not scan a million rows of other jobs."""
    drops = (1, 3, 0, 0, False, 2, 3, 0, 20, True)
    plan = connection.execute(f"EXPLAIN QUERY PLAN {statements._drop_history_sql(2)}", drops).fetchall()
    text = " | ".join(row[3] for row in plan)
    assert "SEARCH executions USING INDEX executions_by_job (uid=?)" in text
    assert "SCAN executions" not in text


def test_open_executions_are_never_pruned(connection: sqlite3.Connection, build: Any) -> None:
    rows = [build.execution(n, status=status) for n, status in enumerate(sorted(OPEN_STATUSES), start=1)]
    write(connection, [*rows, build.execution(9), DropHistory(1, 0, 2**60)])
    found = connection.execute("SELECT status FROM executions ORDER BY status").fetchall()
    assert [status for (status,) in found] == sorted(OPEN_STATUSES)


def test_the_sql_and_the_python_code_agree_on_which_execution_statuses_are_unfinished() -> None:
    """The schema and the queries spell out the statuses of an unfinished execution. Each of these lists must equal
    `OPEN_STATUSES`."""
    listed = {
        frozenset(re.findall(r"'(\w+)'", states)) - {"success"}
        for text in [schema(), *queries().values()]
        for states in re.findall(r"status (?:NOT )?IN \(([^)]*)\)", text)
    }
    assert listed == {frozenset(status.value for status in OPEN_STATUSES)}


@pytest.mark.parametrize("name", queries())
def test_every_query_is_used_and_consists_of_one_sql_statement(name: str) -> None:
    assert f'"{name}"' in SOURCES
    assert re.match(r"(SELECT|FROM) ", queries()[name])
    assert ";" not in queries()[name]
    assert "--" not in queries()[name]


def test_every_query_is_described() -> None:
    """In queries.sql, a comment line must follow the name of each query."""
    text = (Path(statements.__file__).parent / "queries.sql").read_text()
    for part in text.split("-- name: ")[1:]:
        assert part.splitlines()[1].startswith("-- ")
