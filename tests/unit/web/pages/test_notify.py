"""Notification receivers on the Settings page and on the Receiver page."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from meshcron.domain.notices import Delivery, ReceiverTestResult
from meshcron.errors import Conflict
from meshcron.service.service import Service
from tests.certificates import certificate
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.forms import submit
from tests.unit.web.reading import page, words

PATH = "/ui/settings"


def test_settings_warns_when_there_are_no_receivers(admin: Browser) -> None:
    assert "No receivers. Nobody is notified when a job fails." in words(page(admin, PATH))


def test_a_receiver_is_added_listed_and_removed(admin: Browser, cluster: FakeCluster) -> None:
    """The list shows the result of the last delivery, and hides the secret part of the URL."""
    created = admin.send(
        PATH, do="tell", receiver="chat", to="https://example.org/hunter2", kind="", server="", password=""
    )
    assert (created.status, created.headers["Location"]) == (303, PATH)
    text = words(page(admin, PATH))
    events = "failures, recoveries, missed runs, machine offline, machine back online, no leader, wrong clock"
    assert f"chat https://example.org/... {events} none yet Send test Edit Remove" in text
    assert "hunter2" not in text
    cluster.delivered = [Delivery(receiver="chat", error="it is down", at_wall_us=NOW_US - 180 * 10**6)]
    assert "failed 3 min ago it is down" in words(page(admin, PATH))
    question = admin.send(PATH, do="ask-forget", receiver="chat")
    assert "Remove the receiver chat?" in words(question.body.decode())
    assert submit(admin, PATH, question).headers["Location"] == PATH
    assert ("receiver", "chat") not in cluster.resources


def test_a_loss_is_shown_after_the_receiver_was_repaired(admin: Browser, cluster: FakeCluster) -> None:
    admin.send(PATH, do="tell", receiver="chat", to="https://example.org/", kind="", server="", password="")
    cluster.delivered = [Delivery(receiver="chat", at_wall_us=0, given_up=2)]
    assert "wrong clock 2 not delivered Send test" in words(page(admin, PATH))
    text = words(page(admin, "/ui/receivers/chat"))
    assert ("Notifications that were not delivered: 2." in text, "The last notification" in text) == (True, False)


def test_an_invalid_receiver_address_is_explained(admin: Browser, cluster: FakeCluster) -> None:
    """The form keeps the entered values, except for the password."""
    typed = {"receiver": "ops", "to": "me.org", "kind": "", "server": "mail.lan", "password": "hunter2"}
    response = admin.send(PATH, do="tell", **typed)
    html = response.body.decode()
    assert (response.status, "hunter2" in html, 'value="mail.lan"' in html) == (400, False, True)
    assert "&#x27;me.org&#x27; is not an address. Try: use an address such as ops@example.org" in words(html)
    assert not cluster.resources


def test_sending_a_test_notification_shows_the_result_from_each_agent(admin: Browser, cluster: FakeCluster) -> None:
    """An admin sends a test notification from the web UI. Every agent that can become the leader tries to deliver it,
    and the page shows a row with the result of each."""
    path = "/ui/receivers/owner"
    admin.send(PATH, do="tell", receiver="owner", to="", kind="mail", server="", password="")
    assert "To the owner of each job Events failures" in words(page(admin, path))
    # A receiver that mails job owners needs an explicit address for the test.
    assert "has no address: it sends mail" in words(admin.send(path, form_on=PATH, to="").body.decode())
    cluster.receiver_tests = [
        ReceiverTestResult(agent="one", error="", took_ms=84),
        ReceiverTestResult(agent="two", error="<it> is down"),
    ]
    text = words(page(admin, admin.send(path, form_on=PATH, to="me@example.org").headers["Location"]))
    assert "one delivered 84 ms two failed &lt;it&gt; is down 0 ms" in text
    assert [message.to for message, _ in cluster.tried] == ["me@example.org"]
    assert admin.get("/ui/receivers/none").status == 404


def test_an_editor_cannot_open_the_receiver_page(visit: Visit) -> None:
    assert visit().sign_in("editor").get("/ui/receivers/ops").status == 403


def test_a_reload_does_not_send_the_test_notification_again(admin: Browser, cluster: FakeCluster, monkeypatch) -> None:
    """The results of a test notification are shown at their own URL, so reloading that page sends nothing. The agent
    keeps only the newest results."""
    path = "/ui/receivers/ops"
    admin.send(PATH, do="tell", receiver="ops", to="ops@example.org")
    cluster.receiver_tests = [ReceiverTestResult(agent="one", error="", took_ms=84)]
    response = admin.send(path)
    assert response.status == 303
    first = response.headers["Location"]
    assert ["84 ms" in words(page(admin, url)) for url in (first, first, path)] == [True, True, False]
    assert len(cluster.tried) == 1
    monkeypatch.setattr("meshcron.web.pages.notify.TESTS_KEPT", 1)
    second = admin.send(path).headers["Location"]
    assert ["84 ms" in words(page(admin, url)) for url in (first, second)] == [False, True]


def test_a_receiver_that_needs_apprise_shows_a_warning(admin: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    """The warning contains the command that installs Apprise."""
    monkeypatch.setitem(sys.modules, "apprise", None)
    admin.send(PATH, do="tell", receiver="phone", to="ntfys://topic")
    assert "-m pip install apprise" in words(page(admin, PATH))


def test_a_webhook_receiver_stores_format_headers_and_ca(admin: Browser, cluster: FakeCluster, tmp_path: Path) -> None:
    """The input has CRLF line endings, as a browser sends them. The Receiver page shows the settings, but no header
    value."""
    pem = certificate(tmp_path)[0].read_text()
    headers = "Authorization: Bearer a:secret\r\n\r\n X-Priority:5 \r\n"
    typed = {"receiver": "push", "to": "https://push.lan/topic", "format": "ntfy", "headers": headers}
    assert admin.send(PATH, do="tell", ca=pem.replace("\n", "\r\n"), **typed).status == 303
    admin.send("/ui/receivers/push")
    [(_, used)] = cluster.tried
    assert (used.format, used.headers) == ("ntfy", (("Authorization", "Bearer a:secret"), ("X-Priority", "5")))
    assert used.ca.split() == pem.split()
    html = page(admin, "/ui/receivers/push")
    assert "Format ntfy Headers Authorization, X-Priority Certificate authority private" in words(html)
    assert "secret" not in html


@pytest.mark.parametrize(
    ("typed", "error"),
    [
        ({"headers": "Bearer hunter2"}, "Header 1 is not in the form NAME: VALUE"),
        ({"headers": "A: hunter2\na: hunter2"}, "Header 2 repeats the name of an earlier one"),
        ({"headers": "Host: hunter2"}, "Host is set by meshcron"),
        ({"ca": "</textarea>", "headers": "A: hunter2"}, "Is not a certificate in PEM format"),
        ({"to": "me@example.org", "format": "slack", "headers": "A: hunter2"}, "Applies only to webhooks"),
    ],
)
def test_invalid_receiver_options_are_explained(
    admin: Browser, cluster: FakeCluster, typed: dict[str, str], error: str
) -> None:
    """The form opens the section with the invalid field. It does not echo header values, and asks the user to enter
    them again."""
    response = admin.send(PATH, do="tell", **{"receiver": "chat", "to": "https://a.lan/"} | typed)
    html = response.body.decode()
    assert (response.status, "<details open>" in html, "hunter2" in html, cluster.resources) == (400, True, False, {})
    assert error in words(html)
    assert "Enter the headers again" in words(html)
    assert html.partition('id="secrets"')[0].count("</textarea>") == 2


def test_an_error_that_belongs_to_no_form_field_is_still_shown(admin: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user adds a receiver with the Slack format. The cluster refuses, because one machine runs a version that is
    too old for it."""

    async def refuse(*_: object) -> None:
        raise Conflict("protocol", "this needs a newer version of meshcron on db1", "upgrade db1")

    monkeypatch.setattr(Service, "write", refuse)
    response = admin.send(PATH, do="tell", receiver="chat", to="https://a.lan/", format="slack")
    assert "This needs a newer version of meshcron on db1. Try: upgrade db1" in words(response.body.decode())
