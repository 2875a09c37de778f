"""Pings to test doubles of Healthchecks, Uptime Kuma and Cronitor."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from meshcron.domain.notices import Notice, Receiver
from meshcron.runtime.notify.connections import CheckedResolver
from tests.integration.notify.loopback import Hook
from tests.integration.notify.messages import FAILED, NOW_US, attempt, send
from tests.integration.notify.services import Healthchecks, UptimeKuma

TEST = Notice(event="test", job="", at_wall_us=NOW_US, agent="db1")


@pytest.mark.parametrize("path", [Healthchecks.UUID, f"{Healthchecks.UUID}/", f"{Healthchecks.SLUG}?create=1"])
def test_a_test_notification_does_not_mark_a_failed_check_as_up(path: str) -> None:
    check = Healthchecks()
    with Hook(check) as hook:
        receiver = Receiver(kind="ping", to=hook.url + path)
        assert (send(receiver), send(receiver, notices=(TEST,))) == ("", "")
    assert (check.events, check.status) == (["fail", "log"], "down")


def test_healthchecks_gets_a_success_ping_for_a_successful_run_that_printed_output() -> None:
    """A job is set to notify whenever it prints output. Healthchecks must receive the `output` event of its successful
    run as a success."""
    check = Healthchecks()
    with Hook(check) as hook:
        notice = replace(FAILED, event="output", status="success", exit_code=0)
        assert send(Receiver(kind="ping", to=hook.url + check.UUID), notices=(notice,)) == ""
    assert check.status == "up"


@pytest.mark.parametrize(
    ("body", "error", "is_final"),
    [(b"OK (not found)", "has no such check", True), (b"OK (rate limited)", "too many pings", False)],
)
def test_a_request_that_healthchecks_ignores_is_a_delivery_error(body: bytes, error: str, is_final: bool) -> None:
    """Healthchecks responds with `OK (not found)` or `OK (rate limited)` when it ignores a request."""
    check = Healthchecks()
    check.ignores = body
    with Hook(check) as hook:
        result = attempt(Receiver(kind="ping", to=hook.url + check.UUID))
    assert (error in result.error, result.is_final) == (True, is_final)


@pytest.mark.parametrize("query", ["", "?status=up&msg=OK&ping="])
def test_uptime_kuma_gets_the_status_of_a_run_in_the_query_string(query: str) -> None:
    """meshcron sets `status` and `msg` in the query string. It replaces existing values, because the URL that users
    copy from Uptime Kuma already has both."""
    monitor = UptimeKuma()
    with Hook(monitor) as hook:
        receiver = Receiver(kind="ping", to=hook.url + monitor.PATH + query)
        for notice in (FAILED, replace(FAILED, event="success", status="success"), TEST):
            assert send(receiver, notices=(notice,)) == ""
        assert "Monitor not found" in send(Receiver(kind="ping", to=f"{hook.url}/api/push/other"))
    assert monitor.beats == [
        (False, "backup failed on db1"),
        (True, "backup succeeded on db1"),
        (True, "Test from db1"),
    ]


@pytest.mark.parametrize(
    ("path", "requested"),
    [
        ("p/key/backup", "p/key/backup"),
        ("p/key/complete", "p/key/complete"),
        (f"ping/{'k' * 22}/backup", f"ping/{'k' * 22}/backup"),
        ("d3x0c1/complete", "d3x0c1/fail"),
        ("p/key/backup/run/", "p/key/backup/fail"),
    ],
)
def test_cronitor_gets_the_state_of_the_run(monkeypatch: pytest.MonkeyPatch, path: str, requested: str) -> None:
    """meshcron reports a failure to Cronitor as `state=fail` (cronitor.io/docs/telemetry-api). Cronitor is recognized
    by its host name, so the test intercepts the request with an HTTP proxy."""
    monkeypatch.setattr(CheckedResolver, "check_all", AsyncMock())  # no DNS query leaves this machine
    with Hook() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        assert send(Receiver(kind="ping", to=f"http://cronitor.link/{path}?env=home&state=complete")) == ""
    query = "env=home&state=fail&message=backup+failed+on+db1"
    assert [(one.method, one.path) for one in proxy.requests] == [("GET", f"http://cronitor.link/{requested}?{query}")]
