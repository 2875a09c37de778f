"""Compares the databases of replicas, row by row. Their own checksums cannot, because those are invalid after an
upgrade."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from meshcron.core.catalog.state import digest
from meshcron.core.members import continuity, descriptions, outages
from meshcron.formats.protocol import protocol_of
from meshcron.store.database import read_only
from meshcron.store.shapes import catalog_columns
from tests.integration.mesh.real_cluster import RealCluster

LOCAL_META_KEYS = (continuity.KEY, descriptions.KEY, outages.KEY, digest.KEY)
"""The key prefixes of the `meta` rows that each replica writes by itself."""

ReplicatedTables = dict[str, set[tuple[object, ...]]]


def replicated_tables(data_dir: Path) -> ReplicatedTables:
    """The rows that an agent has derived from the log, by table. They include the position of the last applied entry.

    The agent may be stopped, killed or running.
    """
    with closing(read_only(data_dir / "database")) as database:
        database.execute("BEGIN")
        tables = {
            table: set(database.execute(f"SELECT {', '.join(columns)} FROM {table}"))
            for table, columns in catalog_columns().items()
        }
    tables["meta"] = {row for row in tables["meta"] if not row[0].startswith(LOCAL_META_KEYS)}
    return tables


def stored_protocol(data_dir: Path) -> int:
    """The protocol in the database of a replica."""
    return protocol_of(dict(replicated_tables(data_dir)["meta"]))


def wait_for_equal_tables(data_dirs: Iterable[Path], seconds: float = 40.0) -> ReplicatedTables:
    """Wait until running replicas have equal tables, and return these. Fails with the rows that still differ."""
    data_dirs, until = list(data_dirs), time.monotonic() + seconds
    while True:
        replicas = {data_dir.name: replicated_tables(data_dir) for data_dir in data_dirs}
        differences = _differences(replicas)
        if not differences:
            return replicas[data_dirs[0].name]
        assert time.monotonic() < until, "the replicas differ:\n" + "\n".join(differences)
        time.sleep(0.2)


def assert_no_replica_diverged(cluster: RealCluster) -> None:
    """Assert that the replicas reach equal tables, and that none has quarantined its database to get there."""
    wait_for_equal_tables(agent.directory for agent in cluster.agents if agent.is_replica)
    assert list(cluster.directory.glob("*/set-aside*")) == []


def _differences(replicas: dict[str, ReplicatedTables]) -> list[str]:
    """One line for each row that one replica has, and another lacks."""
    lines = []
    for table in catalog_columns():
        common = set.intersection(*(tables[table] for tables in replicas.values()))
        lines += [f"{table} {row} on {name}" for name, tables in replicas.items() for row in tables[table] - common]
    return sorted(lines)
