"""How many executions went well or not, in pieces of time."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.service.reads import counts
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


def ended(cluster: FakeCluster, name: str, minute: int, status: Status) -> None:
    """An execution that was due so many minutes after midnight."""
    due_us = NOW_US + minute * MINUTE_US
    cluster.add_execution(name, status, scheduled_wall_us=due_us, finished_wall_us=due_us + SECOND_US)


@pytest.fixture(autouse=True)
def morning(cluster: FakeCluster) -> None:
    """One job failed and went well later, another one still fails. It is three o'clock."""
    cluster.wall_us = NOW_US + 3 * HOUR_US
    for name in ("mended", "broken"):
        cluster.add_job(name)
        ended(cluster, name, 10, Status.FAILED)
    ended(cluster, "mended", 20, Status.SUCCESS)
    cluster.note_end("mended", "success", NOW_US + 21 * MINUTE_US)
    ended(cluster, "broken", 40, Status.LOST)
    ended(cluster, "broken", 50, Status.SKIPPED)
    ended(cluster, "broken", 59, Status.KILLED)
    cluster.add_execution("broken", Status.RUNNING, scheduled_wall_us=NOW_US + 59 * MINUTE_US)


def row(begin: str, *numbers: int) -> dict[str, object]:
    """One piece of time."""
    return {"from": begin} | dict(zip(("success", "failed", "mended", "skipped"), numbers, strict=True))


def test_half_hours_of_a_day(admin: Client) -> None:
    """Without a question."""
    found = admin("GET", "/v1/history/counts").json
    assert len(found) == 48
    assert found[42:44] == [row("2030-01-01T00:00:00Z", 1, 1, 1, 0), row("2030-01-01T00:30:00Z", 0, 1, 0, 1)]
    assert found[44:] == [row(f"2030-01-01T{at}:00Z", 0, 0, 0, 0) for at in ("01:00", "01:30", "02:00", "02:30")]


def test_another_step(admin: Client) -> None:
    """Pieces begin at multiples of their length, whenever the question begins."""
    found = admin("GET", "/v1/history/counts?step=2h&since=2030-01-01T00:05:00Z").json
    assert found == [row("2030-01-01T00:00:00Z", 1, 2, 1, 1), row("2030-01-01T02:00:00Z", 0, 0, 0, 0)]


def test_all_jobs_failed_at_once(admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are read in pages."""
    monkeypatch.setattr(counts, "PAGE_ROWS", 4)
    for _ in range(10):
        ended(cluster, "broken", 70, Status.TIMEOUT)
    assert admin("GET", "/v1/history/counts").json[44] == row("2030-01-01T01:00:00Z", 0, 10, 0, 0)


@pytest.mark.parametrize(
    ("query", "field", "hint"),
    [
        ("step=x", "step", ""),
        ("step=0s", "step", "1m27s or longer"),
        ("step=1ms", "step", "1m27s or longer"),
        ("step=10m&since=2029-12-01T00:00:00Z", "step", "44m52s or longer"),
        ("since=2031-01-01T00:00:00Z", "since", "a time before 2030-01-01T03:00:00Z"),
        ("since=2020-01-01T00:00:00Z", "since", "2029-10-03T03:00:00Z or later"),
    ],
)
def test_a_million_rows(admin: Client, query: str, field: str, hint: str) -> None:
    """The error says what is possible."""
    answer = admin("GET", f"/v1/history/counts?{query}")
    assert (answer.status, answer.error["field"]) == (400, field)
    assert hint in answer.error["hint"]
    if field == "step" and hint:
        assert admin("GET", f"/v1/history/counts?{query}&step={hint.split(maxsplit=1)[0]}").status == 200
