"""Calendars over HTTP."""

from __future__ import annotations

import pytest

from meshcron.runtime.calendars.reader import NOT_UTF_8
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster


def test_calendar_is_stored_listed_with_its_jobs_and_deleted(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("backup", skip=("holidays",))
    text = "\ufeff2026-12-25 Christmas\r\n\r\n2026-12-28..2027-01-02\r\n"
    stored = admin("PUT", "/v1/calendars/holidays", {"text": text})
    assert stored.status == 201
    assert stored.json["days"][0] == {"from": "2026-12-25", "to": "2026-12-25", "name": "Christmas"}
    assert stored.json["jobs"] == ["backup"]
    assert admin("GET", "/v1/calendars").json == [stored.json]
    assert admin("DELETE", "/v1/calendars/holidays").status == 200
    assert admin("GET", "/v1/calendars/holidays").status == 404


@pytest.mark.expensive
def test_invalid_or_oversized_calendar_is_rejected(admin: Client, cluster: FakeCluster) -> None:
    """The error for an invalid calendar names the line. An oversized calendar gets 413."""
    refused = admin("PUT", "/v1/calendars/holidays", {"text": "2026-12-25\nsoon"})
    assert (refused.status, refused.json["error"]["field"]) == (400, "text")
    assert "line 2" in refused.json["error"]["message"]
    days = "".join(f"{year}-01-{day:02d} {'x' * 60}\n" for year in range(2000, 2100) for day in range(1, 29, 2))
    assert admin("PUT", "/v1/calendars/holidays", {"text": days}).status == 413
    assert not cluster.resources


def test_unreadable_characters_are_named_in_the_warning_or_the_error(admin: Client) -> None:
    stored = admin("PUT", "/v1/calendars/holidays", {"text": "No\ufffdl,2099/12/25"})
    assert stored.json["days"] == [{"from": "2099-12-25", "to": "2099-12-25", "name": "No\ufffdl"}]
    assert stored.json["warnings"] == [NOT_UTF_8]
    refused = admin("PUT", "/v1/calendars/holidays", {"text": "2099-12-24 \ufffd 31"})
    assert (refused.status, refused.json["error"]["hint"].endswith(NOT_UTF_8)) == (400, True)
