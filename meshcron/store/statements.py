"""The store's SQL: loads schema.sql and queries.sql, and builds the statements that write a batch of rows.

One statement writes many rows, because each call into SQLite releases the GIL, and getting it back from a busy event
loop takes up to 0.5 ms. Beside a busy loop, 500 rows took 72 ms one by one, and 8 ms in one statement.

The rows are bound as parameters of one multi-row VALUES. Binding a JSON array and reading it with json_each is as fast,
but truncates strings at a NUL character, and job output may contain one.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path

from msgspec.structs import astuple

from meshcron.domain.model import OPEN_STATUSES
from meshcron.domain.results import FAILURES
from meshcron.domain.run_marks import MARKED_GLOB
from meshcron.formats.rows import DropHistory
from meshcron.store.batch import Batch
from meshcron.store.shapes import BY_TABLE, Shape, SqlValue

PARAMETERS_MAX = 2048
"""Maximum number of parameters in one statement, well below SQLite's 32,766. Such a prepared statement takes 0.3 MB."""

STANDALONE_TABLE = "CREATE TABLE IF NOT EXISTS standalone (key TEXT PRIMARY KEY, value TEXT NOT NULL)"
"""The local table for standalone jobs. It is created with its first row, so other databases keep their schema."""

_SCHEMA, _QUERIES = (Path(__file__).with_name(f"{name}.sql").read_text("utf-8") for name in ("schema", "queries"))
_NAME = "-- name: "
_DROP_COLUMNS = len(DropHistory.__struct_fields__)
_OPEN = ", ".join(f"'{status.value}'" for status in sorted(OPEN_STATUSES))
_FAILED = ", ".join(f"'{status}'" for status in sorted(FAILURES))
_ENDED = "CASE finished_wall_us WHEN 0 THEN scheduled_wall_us ELSE finished_wall_us END"


def schema() -> str:
    """Return the SQL that creates an empty database with the current schema."""
    return _SCHEMA


def queries() -> dict[str, str]:
    """The statements of queries.sql by name, without their comments and semicolons."""
    found = {}
    for part in _QUERIES.split(_NAME)[1:]:
        name, _, rest = part.partition("\n")
        lines = [line for line in rest.splitlines() if line and not line.startswith("--")]
        found[name] = "\n".join(lines).rstrip(";")
    return found


def write_rows(connection: sqlite3.Connection, batch: Batch) -> None:
    """Write a batch, except for its log entries, inside the caller's transaction. Raises sqlite3.Error."""
    for table, puts in batch.puts.items():
        shape = BY_TABLE[table]
        if table == "standalone":
            connection.execute(STANDALONE_TABLE)
        gone = [key if isinstance(key, tuple) else (key,) for key, row in puts.items() if row is None]
        for some in _cut(gone, shape.keys):
            connection.execute(_delete_sql(shape.table, len(some)), _flat(some))
        upsert(connection, shape, [shape.values(row) for row in puts.values() if row is not None])
    _drop_history(connection, batch.history.values())


def upsert(connection: sqlite3.Connection, shape: Shape, rows: Sequence[tuple[SqlValue, ...]]) -> None:
    """Insert rows, overwriting existing rows with the same keys. Raises sqlite3.Error.

    SQLite rewrites a page of each index whose column is assigned, even if the value is the same. So the first attempt
    leaves out the steady columns, and skips the rows in which one has changed.
    """
    for some in _cut(rows, len(shape.columns)):
        values = _flat(some)
        if connection.execute(_upsert_sql(shape.table, len(some), shape.steady), values).rowcount < len(some):
            connection.execute(_upsert_sql(shape.table, len(some), ()), values)


def insert(connection: sqlite3.Connection, table: str, columns: int, rows: Sequence[tuple[SqlValue, ...]]) -> None:
    """Insert rows with new keys. Each row has all columns in schema order. Raises sqlite3.Error."""
    for some in _cut(rows, columns):
        connection.execute(_insert_sql(table, columns, len(some)), _flat(some))


def _drop_history(connection: sqlite3.Connection, drops: Iterable[DropHistory]) -> None:
    for some in _cut([astuple(drop) for drop in drops], _DROP_COLUMNS):
        connection.execute(_drop_history_sql(len(some)), _flat(some))


def _cut(rows: Sequence[tuple[SqlValue, ...]], width: int) -> Iterator[Sequence[tuple[SqlValue, ...]]]:
    """Split rows into groups whose sizes are descending powers of two, so that few distinct statements need
    preparing."""
    start, size = 0, 1 << (PARAMETERS_MAX // width).bit_length() - 1
    while start < len(rows):
        while size > len(rows) - start:
            size >>= 1
        yield rows[start : start + size]
        start += size


def _flat(rows: Sequence[tuple[SqlValue, ...]]) -> list[SqlValue]:
    return [value for row in rows for value in row]


def _values(columns: int, rows: int) -> str:
    return ", ".join(["(" + ", ".join("?" * columns) + ")"] * rows)


@cache
def _insert_sql(table: str, columns: int, rows: int) -> str:
    return f"INSERT INTO {table} VALUES {_values(columns, rows)}"


@cache
def _upsert_sql(table: str, rows: int, unchanged: tuple[str, ...]) -> str:
    """Build an upsert statement that updates a row only if the columns in `unchanged` already have their values."""
    shape = BY_TABLE[table]
    columns, keys = ", ".join(shape.columns), ", ".join(shape.key_columns)
    changes = ", ".join(f"{name} = excluded.{name}" for name in shape.columns[shape.keys :] if name not in unchanged)
    same = " AND ".join(f"{name} = excluded.{name}" for name in unchanged) or "TRUE"
    values = _values(len(shape.columns), rows)
    return f"INSERT INTO {table} ({columns}) VALUES {values} ON CONFLICT ({keys}) DO UPDATE SET {changes} WHERE {same}"


@cache
def _delete_sql(table: str, rows: int) -> str:
    shape = BY_TABLE[table]
    return f"DELETE FROM {table} WHERE ({', '.join(shape.key_columns)}) IN (VALUES {_values(shape.keys, rows)})"


@cache
def _drop_history_sql(rows: int) -> str:
    """Build the statement that deletes old executions, for several `DropHistory` rows.

    They are ordered by log index and ID, so every replica deletes the same rows.
    """
    of_jobs = "FROM drops CROSS JOIN executions INDEXED BY executions_by_job ON executions.uid = drops.job"
    return f"""
        DELETE FROM executions WHERE rowid IN (
            WITH drops (job, keep_newest, before_wall_us, keep_failed_runs, keep_last_run) AS (
                VALUES {_values(_DROP_COLUMNS, rows)}
            ), failed AS (
                SELECT job, run_id, count(*) AS failures, max(idx) AS idx, keep_failed_runs {of_jobs}
                WHERE keep_failed_runs AND status IN ({_FAILED}) AND run_id NOT GLOB '{MARKED_GLOB}'
                GROUP BY job, run_id HAVING max({_ENDED}) >= before_wall_us
            ), ranked AS (
                SELECT job, run_id,
                    row_number() OVER (PARTITION BY job ORDER BY idx DESC, run_id DESC) <= keep_failed_runs AS is_kept
                FROM failed WHERE failures > (
                    SELECT count(*) FROM executions INDEXED BY executions_by_run
                    WHERE run_id = failed.run_id AND uid = failed.job
                    AND trigger = 'retry' AND status NOT IN ({_OPEN}, 'skipped')
                )
            ), kept (run) AS (
                SELECT job || ' ' || run_id FROM ranked WHERE is_kept
                UNION ALL SELECT job || ' ' || coalesce((
                    SELECT run_id FROM executions INDEXED BY executions_by_job
                    WHERE uid = drops.job AND status NOT IN ({_OPEN}) AND run_id NOT GLOB '{MARKED_GLOB}'
                    ORDER BY idx DESC, id DESC LIMIT 1
                ), '') FROM drops WHERE keep_last_run
            )
            SELECT place FROM (
                SELECT executions.rowid AS place, job, run_id, {_ENDED} < before_wall_us AS stale,
                    row_number() OVER (PARTITION BY uid ORDER BY idx DESC, id DESC) > keep_newest AS surplus
                {of_jobs} WHERE status NOT IN ({_OPEN})
            ) WHERE (surplus OR stale) AND job || ' ' || run_id NOT IN kept
        )"""
