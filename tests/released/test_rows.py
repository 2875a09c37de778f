"""Each log entry produces the same rows as in a release. Otherwise the replicas of a mixed cluster would diverge."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.entry_context import Applied
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.domain.model import Job
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import FIRST, JOB_FIELDS, PROTOCOL_SCHEMA
from tests.integration.agent.real_agent import environment
from tests.released.releases import R_3BABC4DC, R_AF03D821, Release, long_test_with, releases_since
from tests.released.sample import replay
from tests.released.scenes import taken_name
from tests.simulation.combinations import log_at_protocol
from tests.unit.core.book import Book
from tests.unit.core.random_log import RandomLog

LOGS = 300
SIMULATED_LOGS = 12

PLAIN = Job(name="", schedule="")
"""A job with the default in every field."""

STEPS = 40

PROGRAM = Path(__file__).with_name("old_rows.py")


def current_rows(released: list[list[str]]) -> list[list[str]]:
    """The rows of a release with today's class names. Class names are not stored, so they may change."""
    return sorted([{"OwedRow": "PendingRow"}.get(name, name), row] for name, row in released)


class OldBook(Book):
    """Applies only the entries that exist in `protocol`, and records the rows of each. It begins at `first`."""

    def __init__(self, protocol: int, first: int) -> None:
        self._protocol = protocol
        self.bodies: list[str] = []
        self.down = 0
        """The number of entries that name offline machines."""
        self.produced: list[list[list[str]]] = []
        super().__init__(members=2, protocol=first)

    def apply(self, entry: Entry) -> Applied:
        if isinstance(entry, entries.JobPut):  # reset the later fields; dropping the entry would leave hardly any job
            plain = {name: getattr(PLAIN, name) for name, since in JOB_FIELDS.items() if since > self._protocol}
            entry = replace(entry, job=replace(entry.job, **plain))
        if protocol_of(entry) > self._protocol:
            return Applied()
        applied = super().apply(entry)
        self.down += isinstance(entry, entries.Intents) and any(item.down for item in entry.items)
        self.bodies.append(entries.encode(entry).decode())
        self.produced.append(encoded(self.rows))
        return applied


class SeededLog(RandomLog):
    """A random log generated from a seed, which is much faster than Hypothesis."""

    def __init__(self, seed: int, book: Book) -> None:
        self.book = book
        self._random = Random(seed)

    def _pick(self, some: Any) -> Any:
        return self._random.choice(some)

    def _coin_flip(self) -> bool:
        return self._random.random() < 0.5


class SimulatedLog:
    """The log of a simulated cluster, and the rows of each entry."""

    def __init__(self, log: list[Entry]) -> None:
        catalog = Catalog(State())
        self.bodies = [entries.encode(entry).decode() for entry in log]
        self.produced = [encoded(catalog.apply(Committed(at, 1, at, one))[1]) for at, one in enumerate(log, 1)]


def encoded(rows) -> list[list[str]]:
    return sorted([type(row).__name__, msgspec.json.encode(row).decode()] for row in rows)


def protocol_of(entry: Entry) -> int:
    """The first protocol in which a leader writes this entry."""
    if isinstance(entry, entries.ProtocolVersion):
        return entry.protocol
    if isinstance(entry, entries.Queued) and entry.kind == "lock":
        return JOB_FIELDS["lock"]
    return PROTOCOL_SCHEMA.needs(entry)


@pytest.mark.slow
def test_each_log_entry_produces_the_same_rows_as_in_the_release(release: Release, old_build: dict[str, str]) -> None:
    """The current build and the release apply the same random logs, which include offline machines and executions that
    never started."""
    books = [OldBook(release.protocol, first) for first in (FIRST, release.protocol) for _ in range(LOGS // 2)]
    for seed, book in enumerate(books):
        SeededLog(seed, book).write(STEPS)
    compare(books, release, old_build)
    assert sum(book.down for book in books) > LOGS / 10, "hardly any machine is offline in these logs"


@pytest.mark.slow
@long_test_with(releases_since(R_AF03D821))
def test_this_build_and_the_release_compute_the_same_rows_for_waiting_runs(release, old_build):
    """Simulated clusters produce logs in which runs wait for conditions, locks, parent jobs and other machines. The
    current build and a released build each apply these logs, and must store the same rows."""
    logs = [SimulatedLog(log_at_protocol(seed, release.protocol)) for seed in range(SIMULATED_LOGS)]
    compare(logs, release, old_build)


@pytest.mark.slow
@pytest.mark.parametrize("release", [R_3BABC4DC], indirect=True, ids=str)
@pytest.mark.parametrize("is_voter", [False, True], ids=["worker", "voter"])
def test_a_taken_name_with_waiting_runs_produces_the_same_rows_as_in_the_release(release, old_build, is_voter):
    """Nothing is inherited until the cluster uses protocol 9."""
    log, state = taken_name(release.protocol, is_voter=is_voter), State()
    [taken] = (at for at, one in enumerate(log) if isinstance(one, entries.MemberPut) and one.replaces >= 0)
    list(replay(log[:taken], state))
    waiting = state.waiting_on(state.members[log[taken].replaces].node_id)
    assert (state.protocol, sorted(one.catches_up for one in waiting)) == (release.protocol, [False, True])
    compare([SimulatedLog(log)], release, old_build)


def compare(books, release, old_build):
    logs = "".join(json.dumps(book.bodies) + "\n" for book in books)
    command, variables = [sys.executable, str(PROGRAM), *release.catalog_modules], environment(**old_build)
    done = subprocess.run(command, input=logs, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for book, line in zip(books, done.stdout.splitlines(), strict=True):
        for body, ours, theirs in zip(book.bodies, book.produced, json.loads(line), strict=True):
            assert ours == current_rows(theirs), f"{body} produces different rows"
