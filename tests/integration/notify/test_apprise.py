"""Notifications sent through the Apprise library to services on loopback."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.event_types import EventType
from meshcron.domain.notices import Receiver
from meshcron.runtime.notify import through_apprise
from meshcron.runtime.notify.draft import Draft
from meshcron.text.receivers import NO_APPRISE, how_to_add_apprise
from tests.integration.notify.loopback import Hook, Mailbox
from tests.integration.notify.messages import FAILED, MESSAGE, attempt, send
from tests.ports import free_port


def test_apprise_sends_to_a_service() -> None:
    """The URL scheme, here `json://`, selects the service that Apprise sends the notification to."""
    with Hook() as hook:
        assert send(Receiver(kind="apprise", to=hook.url.replace("http", "json", 1))) == ""
    body = json.loads(hook.requests[0].body)
    assert (body["title"], body["type"]) == ("backup failed on db1", "failure")
    assert "Reason: exit code 2" in body["message"]


def test_apprise_errors_name_their_cause() -> None:
    """An unreachable service and an unknown URL scheme give different errors. The connection error does not reveal the
    URL path."""
    port = free_port()
    error = send(Receiver(kind="apprise", to=f"json://127.0.0.1:{port}/secret"))
    assert "onnection error" in error
    assert "secret" not in error
    assert send(Receiver(kind="apprise", to="nothing://here")) == through_apprise.UNKNOWN_URL


def test_sending_without_apprise_installed_reports_the_missing_package(monkeypatch: pytest.MonkeyPatch) -> None:
    """Apprise is an optional dependency, because most users do not need it."""
    monkeypatch.setitem(sys.modules, "apprise", None)
    assert through_apprise._send("json://localhost", Draft(MESSAGE, "", "")).error == NO_APPRISE


@pytest.mark.parametrize(
    ("marker", "has_pip", "advice"),
    [
        ("pyvenv.cfg", True, "'/a b/python' -m pip install apprise"),
        ("pyvenv.cfg", False, "uv pip install --python '/a b/python' apprise"),
        ("uv-receipt.toml", False, "--with apprise"),
        ("pipx_metadata.json", True, "pipx inject meshcron apprise"),
        ("container-image", True, "EXTRAS=notify"),
        ("", False, "package with the option --notify"),
    ],
)
def test_the_command_to_install_apprise_matches_the_installation_method(
    tmp_path: Path, marker: str, has_pip: bool, advice: str
) -> None:
    """If Apprise is missing, meshcron suggests a command to install it. `pip install` is not always right: most
    installations of meshcron have no pip, or lose the packages that pip adds."""
    environment = tmp_path / "meshcron" if marker else Path("/opt/meshcron")
    if marker:
        environment.mkdir()
        (environment / marker).touch()
    assert advice in how_to_add_apprise(environment, "/a b/python", has_pip=has_pip)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["html", "text"])
def test_job_output_sent_through_apprise_is_not_interpreted_as_html(form: str) -> None:
    """Apprise sends mail and Telegram messages as HTML by default, where an unescaped `<module>` would be a tag."""
    notice = replace(FAILED, output_tail='File "x.py", in <module>\na && b\n')
    with Mailbox() as box:
        url = f"mailto://127.0.0.1:{box.port}?from=cron@example.org&to=ops@example.org&format={form}"
        assert send(Receiver(kind="apprise", to=url), notices=(notice,)) == ""
    body = box.mails[0].get_body(("html", "plain"))
    assert body is not None
    for part in ("&lt;module&gt;", "&amp;&amp;") if form == "html" else ("<module>", "&&"):
        assert part in body.get_content()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("events", "expected"),
    [(["recovery", "missed"], "failure"), (["recovery"], "success"), (["long", "success"], "warning")],
)
def test_the_apprise_message_type_follows_the_most_severe_event(events: list[EventType], expected: str) -> None:
    """Services choose a colour, an icon or a priority by the message type."""
    notices = tuple(replace(FAILED, event=event) for event in events)
    with Hook() as hook:
        assert send(Receiver(kind="apprise", to=hook.url.replace("http", "json", 1)), notices=notices) == ""
    assert json.loads(hook.requests[0].body)["type"] == expected


@pytest.mark.slow
def test_the_retry_after_header_of_a_service_is_passed_on_when_sending_through_apprise() -> None:
    """A service responds with 429 and `Retry-After: 120`. The result of the delivery contains that delay, although the
    Apprise library does not expose the header."""
    with Hook(lambda request: (429, {"Retry-After": "120"}, b"")) as hook:
        result = attempt(Receiver(kind="apprise", to=hook.url.replace("http", "json", 1)))
    assert (result.is_final, result.retry_after_us) == (False, 120 * SECOND_US)
