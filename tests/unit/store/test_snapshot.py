"""Snapshots, which transfer the catalog from one agent to another."""

from __future__ import annotations

import gc
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.domain.model import Member, Status, Token
from meshcron.formats.rows import (
    BallotRow,
    CallRow,
    JobRow,
    JobStateRow,
    Loaded,
    LogCut,
    MarkRow,
    MemberRow,
    MetaRow,
    PendingRow,
    SeenRow,
    SpecRow,
    TokenRow,
)
from meshcron.store import snapshot as snapshot_module
from meshcron.store.log import LogBase
from meshcron.store.shapes import BY_TABLE
from meshcron.store.snapshot import Chunk, Snapshot, is_whole, open_chunk, rows_of


@pytest.fixture
def other(tmp_path: Path, build: Any) -> Iterator[Any]:
    """A second agent."""
    made = build.agent(tmp_path / "other").start()
    yield made
    made.stop()


def fill(agent: Any, build: Any) -> None:
    agent.write(
        *build.entries(7),
        MetaRow("applied", "7"),
        *[JobRow(n, 1, f"j{n}", '{"name":"ü\\u0000"}', True, False, 1) for n in range(50)],
        *[JobStateRow(n, 1, 2, 3, 4, 5, 6, 7, "success", 8) for n in range(50)],
        *[build.execution(n, env={"A": "b"}, exit_code=0, output_tail="ü\0\n" * 50) for n in range(1, 400)],
        PendingRow("o", 1, "retry", "r", 1, "retry", 1, 2, "n", ""),
        CallRow("key", 7, 1, "paused", "true"),
        MemberRow(Member(node_id="n", name="m", number=1)),
        TokenRow(Token(id="t", name="t", role="admin", sha256="s", created_wall_us=1)),
    )


def write_local_rows(agent: Any) -> None:
    """Writes the rows that belong to this agent only, and are not part of a snapshot."""
    agent.write(BallotRow(9, "me"), MarkRow(1, 2, 3), SeenRow("e", "s", 1, 2, 3, 4, 5, True, "", ""), SpecRow("d", ""))


def take_snapshot(agent: Any) -> list[Chunk]:
    snapshot = Snapshot(agent.store.database.path)
    snapshot.start()
    try:
        return list(snapshot.chunks())
    finally:
        snapshot.close()


def install(agent: Any, base: LogBase | None, chunks: list[Chunk]) -> None:
    agent.submitted += 1
    agent.writer.install(agent.submitted, base, chunks)
    agent.wait(lambda: agent.persisted[-1:] == [agent.submitted])
    assert not agent.failures


def catalog(loaded: Loaded) -> list[Any]:
    return [loaded.meta, loaded.jobs, loaded.job_states, loaded.owed, loaded.members, loaded.tokens, loaded.calls]


class Chunks(list[Chunk]):
    """A list that supports weak references."""


def test_the_writer_releases_the_chunks_after_installing_a_snapshot(agent: Any, other: Any, build: Any) -> None:
    """The chunks can be as large as the catalog, so the idle writer thread must not keep a reference to them."""
    fill(agent, build)
    chunks, gone = Chunks(take_snapshot(agent)), threading.Event()
    watched = weakref.ref(chunks, lambda _: gone.set())
    install(other, agent.store.log_end, chunks)
    del chunks
    assert gone.wait(20), gc.get_referrers(watched())


def test_installing_a_snapshot_replaces_the_catalog_but_not_local_state(agent: Any, other: Any, build: Any) -> None:
    """The catalog and the history are replaced, and the log continues after the snapshot. The agent's vote and the
    runner's tables are not part of a snapshot."""
    fill(agent, build)
    write_local_rows(agent)
    other.write(*build.entries(30), MetaRow("stale", "x"), build.execution(999), BallotRow(4, "other"))
    end = agent.store.log_end
    install(other, end, take_snapshot(agent))
    more = build.entries(2, after=end)
    other.write(*more)
    other.stop()
    loaded = other.start().loaded
    agent.stop()
    assert catalog(loaded) == catalog(agent.start().loaded)
    assert (loaded.log, loaded.ballot, loaded.seen, loaded.specs) == (more, BallotRow(4, "other"), [], [])
    every = {"newest_first": True, "offset": 0, "limit": 999}
    assert other.store.tables.executions(1, **every) == agent.store.tables.executions(1, **every)
    assert other.store.log_base == end


def test_a_snapshot_without_a_base_replaces_the_catalog_and_keeps_the_log(agent: Any, other: Any, build: Any) -> None:
    fill(agent, build)
    chunks, rows = take_snapshot(agent), build.entries(30)
    other.write(*rows, MetaRow("stale", "x"), build.execution(999))
    other.write(LogCut(4))
    end = other.store.log_end
    install(other, None, chunks)
    assert other.store.log_end == end
    more = build.entries(2, after=end)
    other.write(*more)
    other.crash()
    assert other.start().loaded.log == [*rows[4:], *more]
    assert other.store.log_base.index == 4
    assert take_snapshot(other) == chunks


def test_equal_catalogs_give_identical_snapshot_chunks(agent: Any, other: Any, build: Any) -> None:
    """Voters compare their catalogs by comparing snapshot chunks. A chunk must therefore not depend on an agent's local
    rows, or on how its catalog was built."""
    fill(agent, build)
    chunks = take_snapshot(agent)
    install(other, agent.store.log_end, chunks)
    assert take_snapshot(other) == chunks
    write_local_rows(other)
    other.write(LogCut(7))
    assert take_snapshot(other) == chunks
    other.write(MetaRow("applied", "8"))
    assert take_snapshot(other) != chunks


@pytest.mark.parametrize("largest", [65_000, 400_000])
def test_snapshot_chunks_fit_into_a_network_message(agent: Any, build: Any, largest: int) -> None:
    """A network message is limited to 512 KiB. A snapshot of small and large rows is split so that every chunk stays
    below that limit."""
    # The largest rows are job definitions, up to 64 KiB, and stored API responses, which can be larger.
    sizes = [1_000, largest, *[1_000] * 250, largest, 10] * 3
    agent.write(*[JobRow(n, 1, "j", "d" * size, True, False, 1) for n, size in enumerate(sizes)])
    chunks = take_snapshot(agent)
    assert len(chunks) > 4
    assert max(len(chunk.rows) for chunk in chunks) <= 450_000
    assert is_whole(chunks)
    rows = [row for chunk in chunks for row in open_chunk(chunk)]
    assert [len(row.definition) for row in rows if isinstance(row, JobRow)] == sizes


def test_a_snapshot_is_consistent_while_the_writer_continues(agent: Any, build: Any) -> None:
    fill(agent, build)
    whole = take_snapshot(agent)
    snapshot = Snapshot(agent.store.database.path)
    snapshot.start()
    chunks = snapshot.chunks()
    got = [next(chunks)]
    for n in range(50):
        agent.write(MetaRow("applied", str(n)), build.execution(500 + n))
    got += list(chunks)
    snapshot.close()
    assert got == whole


@pytest.mark.parametrize(
    "change",
    [
        {"rows": b"[]"},
        {"number": 5},
        {"table": "seen"},
        {"sha256": "0" * 64},
        {"last": True},
    ],
)
def test_a_modified_chunk_is_refused(agent: Any, build: Any, change: dict[str, Any]) -> None:
    fill(agent, build)
    first = take_snapshot(agent)[0]
    assert open_chunk(first)
    with pytest.raises(ValueError, match="chunk"):
        open_chunk(replace(first, **change))


@pytest.mark.parametrize(
    ("table", "rows"),
    [
        ("seen", b"[]"),
        ("log", b"[]"),
        ("meta", b"{"),
        ("meta", b"[[1,2]]"),
        ("meta", b'[["a"]]'),
        ("executions", b"[[1]]"),
        ("members", b'[["n","m","x",1,1]]'),
        ("members", b"[[]]"),
    ],
)
def test_a_snapshot_chunk_with_an_invalid_table_or_invalid_rows_is_refused(table: str, rows: bytes) -> None:
    """The chunk has a valid checksum, but contents that this version cannot read. A leader with another version could
    send such a chunk."""
    with pytest.raises(ValueError, match="chunk 0"):
        open_chunk(snapshot_module._chunk(0, table, rows))


def test_a_snapshot_is_complete_only_with_all_chunks_once_and_in_order(agent: Any, build: Any) -> None:
    fill(agent, build)
    chunks = take_snapshot(agent)
    assert is_whole(chunks)
    for wrong in ([], chunks[:-1], chunks[1:], chunks[::-1], [*chunks, chunks[-1]], chunks[:1] + chunks):
        assert not is_whole(wrong)


def test_a_snapshot_with_a_corrupt_chunk_leaves_the_store_unchanged(agent: Any, other: Any, build: Any) -> None:
    """A snapshot is installed from several chunks. If one chunk has a wrong checksum, none of them is stored."""
    fill(agent, build)
    chunks = take_snapshot(agent)
    other.write(MetaRow("mine", "still"), *build.entries(3))
    other.writer.install(9, LogBase(7, 1, 1), [*chunks[:2], replace(chunks[2], sha256="")])
    # The writer stops, because its caller must validate the chunks first.
    other.wait(lambda: bool(other.failures))
    assert other.store.tables.meta() == {"mine": "still"}
    assert other.store.log_end.index == 3


def test_the_store_reopens_after_a_snapshot_has_replaced_a_longer_log(agent: Any, other: Any, build: Any) -> None:
    """An agent installs a snapshot that ends before its own log did, and then crashes. At the next start, the shorter
    log must not be mistaken for lost data."""
    other.now += 2
    other.write(*build.entries(30))
    other.write()
    fill(agent, build)
    # This first lowers the last index in `hard_state`.
    install(other, agent.store.log_end, take_snapshot(agent))
    other.crash()
    assert other.start().store.log_end == agent.store.log_end


def test_reading_a_snapshot_before_starting_it_is_an_error(agent: Any) -> None:
    with pytest.raises(ValueError, match="not started"):
        list(Snapshot(agent.store.database.path).chunks())


def test_the_rows_of_a_chunk_are_plain_json(agent: Any) -> None:
    """Every version of meshcron can parse JSON."""
    agent.write(MetaRow("a", "1"))
    assert msgspec.json.decode(take_snapshot(agent)[0].rows) == [["a", "1"]]


def test_a_snapshot_can_be_read_in_another_thread(agent: Any, build: Any) -> None:
    """Reading a large snapshot must not block the event loop."""
    fill(agent, build)
    snapshot = Snapshot(agent.store.database.path)
    snapshot.start()
    got: list[Chunk] = []
    thread = threading.Thread(target=lambda: got.extend(snapshot.chunks()))
    thread.start()
    thread.join(20)
    snapshot.close()
    assert is_whole(got)


def test_a_snapshot_limited_to_recent_history_never_contains_only_part_of_a_run(agent: Any, build: Any) -> None:
    """Such a snapshot keeps the last ten runs of each job, and older runs that are unfinished. Each kept run has all
    its executions, even if it ran on twelve machines."""
    old = [build.execution(n) for n in range(1, 31)]
    running = build.execution(31, run_id=old[1].execution.run_id, index=2, status=Status.RUNNING)
    wide = [
        build.execution(100 + n, uid=2, run_id="2:0:1", index=50, status=Status.SUCCESS if n else Status.FAILED)
        for n in range(12)
    ]
    rare = build.execution(200, uid=3, index=1)
    agent.write(
        *[JobStateRow(uid, 1, 2, 3, 4, 5, 6, 7, "success", 8) for uid in (1, 2, 3)],
        PendingRow("o", 1, "retry", old[4].execution.run_id, 1, "retry", 1, 2, "n", ""),
        rare,
        *old,
        running,
        build.execution(99, uid=2, index=49),
        *wide,
    )
    with closing(Snapshot(agent.store.database.path)) as snapshot:
        snapshot.start()
        chunks = list(snapshot.chunks(recent_history=True))
    assert is_whole(chunks)
    kept = [row for chunk in chunks if chunk.table == "executions" for row in open_chunk(chunk)]
    assert kept == [rare, old[1], old[4], *old[-10:], running, *wide]


def test_a_token_limited_to_certain_jobs_keeps_that_limit_in_a_snapshot() -> None:
    """The limit is stored in the column of the hash, so that nothing can separate them."""
    row = TokenRow(Token(id="t", name="t", role="local", sha256="hash", created_wall_us=1, jobs=(7, 12)))
    values = BY_TABLE["tokens"].values(row)
    assert rows_of("tokens", msgspec.json.encode([values])) == [row]
    assert "hash" not in values
