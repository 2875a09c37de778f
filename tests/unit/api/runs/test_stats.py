"""A handful of numbers."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from meshcron.api.runs.stats import midnight_us
from meshcron.domain.model import HOUR_US, SECOND_US, Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


@pytest.fixture(autouse=True)
def zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The machine stands in Kathmandu, 5:45 before UTC."""
    monkeypatch.setenv("TZ", "Asia/Kathmandu")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_numbers(admin: Client, cluster: FakeCluster) -> None:
    """Of now and of today. A job that is switched off is not the next one, and needs nobody."""
    cluster.wall_us = NOW_US + 12 * HOUR_US
    for name, next_hour in (("a", 14), ("b", 13), ("off", 12.5)):
        view = cluster.add_job(name, disabled=name == "off")
        cluster.views[name] = replace(view, next_wall_us=NOW_US + int(next_hour * HOUR_US))
    for hour in (-6, -5):
        at_us = NOW_US + hour * HOUR_US
        cluster.add_execution("a", Status.FAILED, scheduled_wall_us=at_us, finished_wall_us=at_us + SECOND_US)
        cluster.note_end("a", "failed", at_us + SECOND_US)
    cluster.add_execution("b", Status.RUNNING, scheduled_wall_us=NOW_US)
    assert admin("GET", "/v1/stats").json == {
        "jobs": {"total": 3, "disabled": 1, "failed": 1},
        "running": 1,
        "today": {"since": "2029-12-31T18:15:00Z", "success": 0, "failed": 1, "mended": 0, "skipped": 0},
        "next": {"job": "b", "at": "2030-01-01T13:00:00Z"},
        "members": {"total": 2, "alive": 2, "voters": 2},
        "paused": False,
    }


def test_an_empty_cluster(admin: Client) -> None:
    """Nothing comes."""
    assert admin("GET", "/v1/stats").json["next"] is None


def test_midnight_of_a_day_that_has_23_hours(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clocks went forward at two."""
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    noon_us = 1_774_778_400 * SECOND_US  # 2026-03-29T12:00+02:00
    assert noon_us - midnight_us(noon_us) == 11 * HOUR_US
