"""The conversions start when this agent leads, and are repeated until they succeed."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from meshcron.errors import NoLeader
from meshcron.runtime import migration


class Started:
    """A `Migration` whose conversions only note their calls. The first of them fail with `errors`."""

    def __init__(self, monkeypatch):
        self.agent, self.calls, self.errors, self.tasks = SimpleNamespace(leading=False), [], [], []
        self.steps_down = False
        monkeypatch.setattr(migration, "RETRY_SECONDS", 0)
        monkeypatch.setattr(migration, "derive_health", lambda *_: self._convert("health"))
        monkeypatch.setattr(migration, "encrypt_receivers", lambda *_: self._convert("receivers"))
        tasks = SimpleNamespace(start=lambda _, work: self.tasks.append(work))
        self._migration = migration.Migration(self.agent, None, None, tasks)

    async def _convert(self, name):
        self.calls.append(name)
        if self.errors:
            self.agent.leading = not self.steps_down
            raise self.errors.pop()

    def write(self, *, leading):
        """Report two writes of the catalog, and return the conversions that they cause."""
        self.agent.leading, self.calls = leading, []
        self._migration.start_if_leading()
        self._migration.start_if_leading()
        while self.tasks:
            asyncio.run(self.tasks.pop())
        return self.calls


@pytest.fixture
def started(monkeypatch):
    return Started(monkeypatch)


def test_only_the_first_write_of_a_leader_starts_the_conversions(started):
    assert [started.write(leading=one) for one in (False, True, True)] == [[], ["health", "receivers"], []]


def test_a_failed_conversion_is_repeated(started):
    started.errors = [NoLeader("try again")] * 2
    assert started.write(leading=True) == ["health", "health", "health", "receivers"]


def test_an_interrupted_conversion_continues_in_the_next_term(started):
    started.errors, started.steps_down = [NoLeader("try again")], True
    assert [started.write(leading=one) for one in (True, False, True)] == [["health"], [], ["health", "receivers"]]
