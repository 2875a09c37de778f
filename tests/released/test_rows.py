"""Before all agents are upgraded, each entry comes to the same rows as in the release: else the agents would differ."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from meshcron.core.catalog.fold import Applied
from meshcron.domain.model import Job
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import FIRST, JOB_FIELDS, VOCABULARY
from tests.integration.agent.real_agent import environment
from tests.unit.core.book import Book
from tests.unit.core.random_log import RandomLog

LOGS = 300

PLAIN = Job(name="", schedule="")
"""A job with nothing that the release does not know."""

STEPS = 40

PROGRAM = Path(__file__).with_name("old_rows.py")


class OldBook(Book):
    """Takes only entries that the release knows, and keeps what each comes to."""

    def __init__(self) -> None:
        self.bodies: list[str] = []
        self.down = 0
        """How many entries name machines that are down."""
        self.told: list[list[list[str]]] = []
        super().__init__(members=2)

    def apply(self, entry: Entry) -> Applied:
        if isinstance(entry, entries.JobPut):  # else hardly any job would be there
            plain = {name: getattr(PLAIN, name) for name in JOB_FIELDS}
            entry = replace(entry, job=replace(entry.job, **plain))
        for_lock = isinstance(entry, entries.Queued) and entry.kind == "lock"
        if for_lock or isinstance(entry, entries.ProtocolVersion) or VOCABULARY.needs(entry) > FIRST:
            return Applied()
        applied = super().apply(entry)
        self.down += isinstance(entry, entries.Intents) and any(item.down for item in entry.items)
        self.bodies.append(entries.encode(entry).decode())
        self.told.append(sorted([type(row).__name__, msgspec.json.encode(row).decode()] for row in self.rows))
        return applied


@pytest.mark.slow
def test_each_entry_comes_to_the_same_rows(old_build: dict[str, str]) -> None:
    """Random logs, with machines that are down and orders that never started among them."""
    books: list[OldBook] = []

    @settings(
        max_examples=LOGS, deadline=None, database=None, derandomize=True, suppress_health_check=list(HealthCheck)
    )
    @given(st.data())
    def write(data: st.DataObject) -> None:
        log = RandomLog(data)
        log.book = book = OldBook()
        log.write(STEPS)
        books.append(book)

    write()
    asked = "".join(json.dumps(book.bodies) + "\n" for book in books)
    words, variables = [sys.executable, str(PROGRAM)], environment(**old_build)
    answer = subprocess.run(words, input=asked, env=variables, capture_output=True, text=True, check=True).stdout
    for book, line in zip(books, answer.splitlines(), strict=True):
        for body, ours, theirs in zip(book.bodies, book.told, json.loads(line), strict=True):
            assert ours == theirs, f"{body} comes to other rows"
    assert sum(book.down for book in books) > LOGS / 10, "hardly any machine is down in these logs"
