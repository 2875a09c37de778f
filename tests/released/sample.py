"""Settings and helpers shared by `record.py` and the tests that read its samples."""

from __future__ import annotations

import hashlib
import json
import lzma
import socket
import sqlite3
import ssl
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import UUID

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo, fields

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.domain.suspensions import Suspect
from meshcron.formats.entries import Entry, encode
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import Loaded, PendingRow
from meshcron.runtime.processes.host.table import ProcessStat
from meshcron.runtime.processes.trampoline import Submission
from meshcron.runtime.reminders.schedule import LastingProblem
from meshcron.store.files import directory
from meshcron.store.tables import Tables
from tests.released.releases import R_AF03D821, RELEASED, Release

SHARE_PORT = 8443

FLAGS = {
    "data": [
        *("--gate-port", "8946", "--mesh-port", "8947", "--pub-port", "8948"),
        *("--share-http", f"127.0.0.1:{SHARE_PORT}"),
    ],
    "worker": [
        *("--gate-port", "9946", "--mesh-port", "9947", "--pub-port", "9948"),
        *("--name", "two", "--voter", "never", "--join", "127.0.0.1:8946"),
    ],
    "sleeper": [
        *("--gate-port", "10946", "--mesh-port", "10947", "--pub-port", "10948"),
        *("--name", "three", "--voter", "never", "--join", "127.0.0.1:8946", "--sometimes-offline"),
    ],
}
"""The options of the voter `one` and the workers `two` and `three`, by data directory. They run in a network namespace.
The samples of 0.2.0 have no `sleeper`."""

SLEPT_SECONDS = 3600
"""How long the machine of `sleeper` had been suspended since its boot."""

VOLUME = Path("/mnt/disk")
"""The mount point in the sample of `volumes.json`. Its data directory is `meshcron`."""

SECRET = "open sesame"
SECRET_OUTPUT = f"{hashlib.sha256(SECRET.encode()).hexdigest()}  -\n"
"""What the jobs `secret` and `local` print."""

MONDAY, TUESDAY, WEDNESDAY, THURSDAY = (f"2026-06-0{day}T02:00:00Z" for day in range(1, 5))
"""The past times for which jobs run, since 0.5.0."""

BOOT_ID = str(UUID(int=0))
"""Replaces the boot ID of the machine that records the samples."""

LOW_DISK = LastingProblem("two", "disk", "the disk is almost full")
"""The problem in the sample of `reminders.json`, since 0.8.0. It began at time 0, and was sent a day later."""

SUSPECT = Suspect(name="backup", uid=10, revision=12, fingerprint="0123456789abcdef", cause="ValueError: on purpose")
"""The job that has crashed an agent twice in the sample of `crashes.json`, since 0.9.0."""

DETACHED = ProcessStat(201, "S", 200, 201, 5001)
"""The process in the sample of a stop mark, since 0.9.0."""

SUBMISSION = Submission(300, 6000)
"""The sender in the sample of a status file, since 0.9.0."""

USER = "nobody"
"""The Unix user who has a token and the job `owned`, since 0.10.0."""

CRONTAB = {
    "crontab": "PGUSER=app\nPGPASSWORD=efgh\n0 3 1 1 * TOKEN=abcd dump\n",
    "user": "root",
    "agent": "one",
    "timezone": "UTC",
}
"""The request that has imported the job `imported`, since 0.10.0."""

NO_CHECK_TIME = 0x200000
"""The flag X509_V_FLAG_NO_CHECK_TIME of OpenSSL. The agent of a sample lives at the time of the recording."""


Step = tuple[str, list[str]]
"""An encoded entry, and the rows that it produced."""


def sample_of(version: str, protocol: int) -> Release:
    """The samples of a version, whose files are named like those of a release."""
    sample = replace(R_AF03D821, commit=version, protocol=protocol)
    return replace(sample, restart_at=sample.responses["restart_at"])


@cache
def logs_of(sample: Release | str) -> dict[str, list[Step]]:
    """Each log by name."""
    logs: dict[str, list[Step]] = json.loads(lzma.decompress((RELEASED / f"logs-{sample}.json.xz").read_bytes()))
    return logs


def write_logs(name: str, logs: Mapping[str, Sequence[Entry]], target: Path = RELEASED) -> None:
    """Record logs, with the rows that the current build produces for each entry."""
    steps = {
        label: [(encode(entry).decode(), rows) for entry, rows in zip(log, effects(log)[1], strict=True)]
        for label, log in logs.items()
    }
    orders = {label: list(_row_orders(log)) for label, log in logs.items()}
    for kind, content in (("logs", steps), ("row-order", orders)):
        (target / f"{kind}-{name}.json.xz").write_bytes(lzma.compress(json.dumps(content).encode()))


def _row_orders(log: Iterable[Entry]) -> Iterator[list[tuple[str, int]]]:
    """For each entry, the type of each row and its position in the sorted rows, in the order of writing."""
    catalog = Catalog(State())
    for index, entry in enumerate(log, 1):
        rows = catalog.apply(Committed(index, 1, index, entry))[1]
        texts = sorted(map(msgspec.json.encode, rows))
        yield [(type(row).__name__, texts.index(msgspec.json.encode(row))) for row in rows]


def steps_of(sample: Release) -> list[Step]:
    """The steps of all logs."""
    return [step for steps in logs_of(sample).values() for step in steps]


def decoded(steps: Iterable[Step]) -> list[Entry]:
    return [PROTOCOL_SCHEMA.decode(body.encode()) for body, _ in steps]


def array_rows(steps: Iterable[Step]) -> list[list[Any]]:
    """The rows that are encoded as arrays, such as `MetaRow` and `PendingRow`."""
    return [json.loads(text) for _, texts in steps for text in texts if text.startswith("[")]


def meta_rows_of(steps: Iterable[Step]) -> list[list[str]]:
    """The key and the value of each `meta` row."""
    return [row for row in array_rows(steps) if len(row) == 2 and isinstance(row[0], str)]


def values_in(meta_rows: Iterable[Sequence[str]], prefix: str, kind: type[Struct]) -> list[Any]:
    return [msgspec.json.decode(text, type=kind) for key, text in meta_rows if key.startswith(prefix)]


def pending_rows(steps: Iterable[Step]) -> list[PendingRow]:
    length = len(PendingRow.__struct_fields__)
    return [PendingRow(*one) for one in array_rows(steps) if len(one) == length and "|" in str(one[0])]


def set_fields(values: Sequence[Struct]) -> set[tuple[type, str]]:
    """The type and the name of each field that differs from its default in one of the values."""
    defaults = {kind: fields(kind) for kind in {type(value) for value in values}}
    return {(type(one), field.name) for one in values for field in defaults[type(one)] if _is_set(one, field)}


def _is_set(value: Struct, field: FieldInfo) -> bool:
    default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    return bool(getattr(value, field.name) != default)


def load(data_dir: Path) -> Loaded:
    """Read the database of a stopped agent. This changes its files."""
    with closing(sqlite3.connect(data_dir / "database")) as connection:
        return Tables(connection).load()


def effects(log: Iterable[Entry]) -> tuple[State, list[list[str]]]:
    """Apply a log. Returns the final state, and the rows of each entry as JSON."""
    state = State()
    return state, list(replay(log, state))


def replay(log: Iterable[Entry], state: State) -> Iterator[list[str]]:
    """Apply one entry at a time, and yield its rows as JSON."""
    catalog = Catalog(state)
    for index, entry in enumerate(log, 1):
        rows = catalog.apply(Committed(index, 1, index, entry))[1]
        yield sorted(msgspec.json.encode(row).decode() for row in rows)


@contextmanager
def on_pool() -> Iterator[None]:
    """Make every data directory appear as `meshcron` in a mergerfs pool that is mounted at VOLUME."""
    with patch.object(directory, "_mount_of", lambda _: ("fuse.mergerfs", "/")):
        place = directory._fuse_path(VOLUME / "meshcron")
    with patch.object(directory, "_fuse_path", lambda _: place):
        yield


def served_certificate() -> str:
    """The certificate of the shared page, as PEM. Call this inside the agent's network namespace."""
    return ssl.get_server_certificate(("127.0.0.1", SHARE_PORT), timeout=10)


def assert_page_is_trusted(ca: str, port: int = SHARE_PORT) -> None:
    """Assert that a client with only this CA accepts a page, by default the shared one. Call it in its namespace."""
    context = ssl.create_default_context(cadata=ca)
    context.verify_flags |= NO_CHECK_TIME
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
        context.wrap_socket(connection, server_hostname="127.0.0.1").close()
