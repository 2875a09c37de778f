"""Apprise with a service on loopback."""

from __future__ import annotations

import json
import sys

import pytest

from meshcron.domain.notices import Receiver
from meshcron.runtime.notify import through_apprise
from meshcron.runtime.notify.draft import Draft
from tests.integration.notify.loopback import Hook, free_port
from tests.integration.notify.messages import MESSAGE, send


def test_apprise_sends_to_a_service() -> None:
    """Its kind of URL says which one."""
    with Hook() as hook:
        assert send(Receiver(kind="apprise", to=hook.url.replace("http", "json", 1))) == ""
    body = json.loads(hook.requests[0].body)
    assert body["title"] == "backup failed on db1"
    assert "Why: exit code 2" in body["message"]


def test_each_failure_names_its_cause() -> None:
    """A service that is not there, and a URL of no service."""
    port = free_port()
    said = send(Receiver(kind="apprise", to=f"json://127.0.0.1:{port}/secret"))
    assert "onnection error" in said
    assert "secret" not in said
    assert send(Receiver(kind="apprise", to="nothing://here")) == through_apprise.UNKNOWN_URL


def test_without_apprise_it_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is an extra, which most people do not need."""
    monkeypatch.setitem(sys.modules, "apprise", None)
    assert through_apprise._send("json://localhost", Draft(MESSAGE, "", "")).error == through_apprise.NOT_INSTALLED
    assert through_apprise.NOT_INSTALLED.endswith("-m pip install apprise")
