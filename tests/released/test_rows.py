"""Each log entry produces the same rows as in the last release, or a mixed cluster would diverge."""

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
from meshcron.formats.protocol import NEW_FIELDS, OLDEST, PROTOCOL_SCHEMA
from tests.integration.agent.real_agent import environment
from tests.selection import in_ci
from tests.simulation.combinations import log_at_protocol
from tests.unit.core.book import Book
from tests.unit.core.random_log import RandomLog

RANDOM_SEEDS = (range(30), range(30, 300))
SIMULATED_SEEDS = (range(1), range(1, 12))
"""The seeds of CI, and those of the nightly run."""

PLAIN = Job(name="", schedule="")
"""A job with the default in every field."""

STEPS = 40

PROGRAM = Path(__file__).with_name("old_rows.py")


class OldBook(Book):
    """Applies only the entries that the last release knows, and records the rows of each."""

    def __init__(self) -> None:
        self.bodies: list[str] = []
        self.down = 0
        """The number of entries that name offline machines."""
        self.produced: list[list[list[str]]] = []
        super().__init__(members=2, protocol=OLDEST)

    def apply(self, entry: Entry) -> Applied:
        if isinstance(entry, entries.JobPut):  # reset the new fields; dropping the entry would leave hardly any job
            plain = {name: getattr(PLAIN, name) for name in NEW_FIELDS[Job]}
            entry = replace(entry, job=replace(entry.job, **plain))
        if PROTOCOL_SCHEMA.is_new(entry) or (isinstance(entry, entries.ProtocolVersion) and entry.protocol > OLDEST):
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


@pytest.mark.slow
@pytest.mark.parametrize("seeds", in_ci(RANDOM_SEEDS, RANDOM_SEEDS[0]), ids=str)
def test_each_log_entry_produces_the_same_rows_as_in_the_release(old_build: dict[str, str], seeds: range) -> None:
    """The current build and the release apply the same random logs, which include offline machines and executions that
    never started."""
    books = [OldBook() for _ in seeds]
    for seed, book in zip(seeds, books, strict=True):
        SeededLog(seed, book).write(STEPS)
    compare(books, old_build)
    assert sum(book.down for book in books) > len(seeds) / 10, "hardly any machine is offline in these logs"


@pytest.mark.slow
@pytest.mark.parametrize("seeds", in_ci(SIMULATED_SEEDS, SIMULATED_SEEDS[0]), ids=str)
def test_this_build_and_the_release_compute_the_same_rows_for_waiting_runs(old_build, seeds):
    """Simulated clusters produce logs in which runs wait for conditions, locks, parent jobs and other machines. The
    current build and the release each apply these logs, and must store the same rows."""
    logs = [SimulatedLog(log_at_protocol(seed, OLDEST)) for seed in seeds]
    compare(logs, old_build)


def compare(books, old_build):
    logs = "".join(json.dumps(book.bodies) + "\n" for book in books)
    command, variables = [sys.executable, str(PROGRAM)], environment(**old_build)
    done = subprocess.run(command, input=logs, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for book, line in zip(books, done.stdout.splitlines(), strict=True):
        for body, ours, theirs in zip(book.bodies, book.produced, json.loads(line), strict=True):
            assert ours == theirs, f"{body} produces different rows"
