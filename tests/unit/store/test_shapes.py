"""The mapping between row types and table columns."""

from __future__ import annotations

import sqlite3

import pytest

from meshcron.domain.model import Execution, Status, Usage
from meshcron.formats.rows import ExecutionRow
from meshcron.store.shapes import BY_TABLE, CATALOG, Shape, executions_from
from meshcron.store.statements import STANDALONE_TABLE, schema


@pytest.mark.parametrize("shape", BY_TABLE.values(), ids=lambda shape: shape.table)
def test_each_table_has_a_column_for_each_field_of_its_row_class(shape: Shape) -> None:
    """Column order and primary key must match too. A field that is added to a row needs a column in schema.sql, and a
    migration."""
    connection = sqlite3.connect(":memory:")
    connection.executescript(schema())
    connection.execute(STANDALONE_TABLE)
    columns = connection.execute(f"PRAGMA table_info({shape.table})").fetchall()
    connection.close()
    assert tuple(name for _, name, *_ in columns) == tuple(name.strip('"') for name in shape.columns)
    assert tuple(name for _, name, _, _, _, key in columns if key) == shape.key_columns


def test_the_catalog_includes_every_database_table_that_is_not_local_to_one_agent() -> None:
    """The tables `ballot`, `mark`, `seen`, `specs` and `standalone` belong to one agent, and are not replicated."""
    assert set(BY_TABLE) - set(CATALOG) == {"ballot", "mark", "seen", "specs", "standalone"}


def test_an_execution_survives_a_round_trip_through_the_database() -> None:
    """The fields have non-default values, so that a lost column would be noticed."""
    execution = Execution(
        id="e", uid=1, run_id="r", index=2, revision=3, attempt=4, trigger="retry", scheduled_wall_us=5,
        due_cluster_us=6, start_by_cluster_us=7, node_id="n", agent="a", status=Status.FAILED, reason="why",
        started_wall_us=8, finished_wall_us=9, exit_code=-1, signal=None, output_tail="ü\0", output_bytes=10,
        output_truncated=True, until_wall_us=11, count=0, env={"K": "v"}, stop="kill", run_failed=True,
    )  # fmt: skip
    shape = BY_TABLE["executions"]
    connection = sqlite3.connect(":memory:")
    connection.executescript(schema())
    marks = ", ".join("?" * len(shape.columns))
    connection.execute(f"INSERT INTO executions VALUES ({marks})", shape.values(ExecutionRow(execution)))
    (found,) = executions_from(connection.execute("SELECT * FROM executions"))
    connection.close()
    assert found == execution
    assert type(found.status) is Status


@pytest.mark.parametrize(
    ("fields", "column"),
    [
        ({}, None),
        ({"env": {"usage": "v"}}, '{"usage":"v"}'),
        ({"usage": Usage(5, 6)}, '[null,{"usage":[5,6]}]'),
        ({"env": {"K": "v"}, "has_warning": True}, '[{"K":"v"},{"has_warning":true}]'),
    ],
)
def test_a_warning_and_the_usage_share_the_column_env_but_are_no_variables(fields: dict, column: str | None) -> None:
    execution = Execution(
        id="e", uid=1, run_id="r", index=2, revision=3, attempt=1, trigger="manual", scheduled_wall_us=5,
        due_cluster_us=6, start_by_cluster_us=7, **fields,
    )  # fmt: skip
    shape = BY_TABLE["executions"]
    values = shape.values(ExecutionRow(execution))
    assert (values[shape.columns.index("env")], executions_from([values])) == (column, [execution])
