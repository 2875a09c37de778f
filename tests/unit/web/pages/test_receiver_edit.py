"""Editing a receiver in Settings."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.notices import Receiver
from meshcron.service.admin.receivers import Receivers
from tests.unit.api.api_client import Client, HttpResponse
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.forms import errors, submit, values
from tests.unit.web.reading import page, words

PATH, EDIT = "/ui/settings", "/ui/settings?edit=r"
HOOK = {
    "to": "https://example.org/hunter2",
    "password": "hunter2",
    "headers": {"X-Key": "hunter2"},
    "template": '{"hunter2": "{text}"}',
    "on": ["missed", "failure"],
    "every_job": False,
    "digest": "07:00",
}
MAIL = {"to": "me@example.org", "server": "smtp://me@mail.lan:587", "password": "hunter2", "sender": "a@example.org"}


@pytest.fixture
def saved(monkeypatch: pytest.MonkeyPatch) -> list[Receiver]:
    """Each receiver that is stored, before its encryption."""
    found, store = list[Receiver](), Receivers.put
    monkeypatch.setattr(Receivers, "put", lambda *given, **named: found.append(given[3]) or store(*given, **named))
    return found


def add(admin: Browser, body: object) -> None:
    assert Client(admin._client.port, SECRETS["admin"])("PUT", "/v1/notify/r", body).status == 201


def edit(admin: Browser, shown: HttpResponse | None = None, **typed: str) -> HttpResponse:
    """Saves the form that is `shown`, or a new one."""
    return submit(admin, EDIT, shown or admin.get(EDIT), do="change", **typed)


@pytest.mark.parametrize("body", [HOOK, MAIL])
def test_an_edit_neither_shows_nor_loses_credentials(admin: Browser, saved: list[Receiver], body: object) -> None:
    add(admin, body)
    assert "hunter2" not in page(admin, EDIT)
    typed = {"on-late": "true", "password": "", "headers": "", "template": ""}
    assert edit(admin, **typed).status == 303
    assert saved[1] == replace(saved[0], on=(*saved[0].on, "late"))


def test_a_receiver_can_subscribe_to_warnings(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, HOOK)
    assert 'name="on-warning"' in page(admin, EDIT)
    edit(admin, **{"on-warning": "true"})
    assert saved[1].on == (*saved[0].on, "warning")
    assert "runs with a warning" in words(page(admin, "/ui/receivers/r"))


def test_editing_a_receiver_can_replace_or_remove_its_credentials(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, HOOK)
    typed = {"to": "https://example.org/new", "password": "new", "remove-headers": "true"}
    edit(admin, **typed)
    assert saved[1] == replace(saved[0], to="https://example.org/new", password="new", headers=())


@pytest.mark.parametrize(
    ("body", "typed", "error"),
    [
        (HOOK, {"to": "https://other.example/hunter2"}, "password or key cannot be kept with another server"),
        (MAIL, {"server": "smtp://me@other.lan:587"}, "password or key cannot be kept with another server"),
        (HOOK, {"format": "slack"}, "template cannot be kept"),
        (HOOK, {"to": "https://other.example/..."}, "Is incomplete"),
        (MAIL, {"digest": "noon", "password": "hunter2"}, "Enter the password or key again."),
    ],
)
def test_a_rejected_receiver_edit_saves_nothing_and_shows_no_credentials(
    admin: Browser, saved: list[Receiver], body: object, typed: dict[str, str], error: str
) -> None:
    add(admin, body)
    response = edit(admin, **typed)
    html = response.body.decode()
    assert (response.status, error in words(html), "hunter2" in html, len(saved)) == (400, True, False, 1)


def test_two_edits_are_combined_and_saved_only_after_a_review(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, MAIL)
    old = admin.get(EDIT)
    edit(admin, to="new@example.org", **{"on-failure": "false"})
    combined = edit(admin, old, digest="06:30", **{"on-late": "true"})
    assert (combined.status, errors(combined), len(saved)) == (412, {}, 2)
    assert "The form combines both versions." in words(combined.body.decode())
    assert edit(admin, combined).status == 303
    assert saved[2] == replace(saved[1], digest="06:30", on=(*saved[1].on, "late"))


def test_a_field_that_both_users_changed_shows_both_values(admin: Browser) -> None:
    add(admin, MAIL)
    old = admin.get(EDIT)
    edit(admin, to="theirs@example.org", digest="06:30")
    combined = edit(admin, old, to="mine@example.org", digest="06:30", password="hunter3")
    assert errors(combined) == {
        "to": "The other user has saved: theirs@example.org",
        "password": "Enter the password or key again.",
    }
    assert (values(combined)["to"], b"hunter3" in combined.body) == ("mine@example.org", False)


def test_an_old_form_with_a_mistake_does_not_undo_the_other_edit_later(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, MAIL)
    rejected = edit(admin, digest="noon")
    edit(admin, to="new@example.org")
    combined = edit(admin, rejected, digest="12:00")
    edit(admin, combined)
    assert (combined.status, saved[-1].to, saved[-1].digest) == (412, "new@example.org", "12:00")


def test_a_form_without_a_revision_replaces_nothing(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, MAIL)
    response = admin.send(PATH, do="change", receiver="r", to="old@example.org")
    assert (response.status, values(response)["to"], len(saved)) == (412, "old@example.org", 1)


def test_a_removed_receiver_returns_only_if_its_form_is_saved_again(
    admin: Browser, cluster: FakeCluster, saved: list[Receiver]
) -> None:
    add(admin, HOOK)
    old = admin.get(EDIT)
    cluster.resources.pop(("receiver", "r"))
    kept = edit(admin, old, digest="06:30")
    assert (kept.status, "has removed this receiver" in words(kept.body.decode()), len(saved)) == (412, True, 1)
    assert errors(edit(admin, kept)) == {"to": "Enter the URL."}
    assert edit(admin, kept, to="https://example.org/new").status == 303
    assert (saved[1].digest, set(saved[1].on), saved[1].every_job) == ("06:30", {"missed", "failure"}, False)


def test_a_receiver_that_cannot_be_decrypted_is_repaired_in_its_form(
    admin: Browser, visit: Visit, saved: list[Receiver]
) -> None:
    add(admin, HOOK)
    other = visit(secrets_key=b"x" * 32).sign_in("admin")
    assert "Edit it, and enter its URL" in words(other.send("/ui/receivers/r").body.decode())
    assert errors(edit(other)) == {"to": "This agent cannot decrypt the stored value. Try: enter the whole URL"}
    typed = {"to": "https://example.org/new", "remove-headers": "true", "remove-template": "true"}
    assert "cannot decrypt" in errors(edit(other, **typed))["password"]
    assert edit(other, **typed, password="new").status == 303
    assert saved[1] == replace(saved[0], to=typed["to"], password="new", headers=(), template="")


@pytest.mark.parametrize(
    ("body", "typed", "field"),
    [
        (HOOK, {"template": "{"}, "template"),
        (HOOK, {"template": '{"a": 1, "a": 2}'}, "template"),
        (HOOK, {"timezone": "Mars/Base"}, "timezone"),
        (MAIL, {"sender": "nobody"}, "sender"),
        ({"to": "https://a.lan/", "kind": "ping"}, {"on-output": "true"}, "on-output"),
    ],
)
def test_an_error_is_beside_its_field(admin: Browser, body: object, typed: dict[str, str], field: str) -> None:
    add(admin, body)
    response = edit(admin, **typed)
    assert (list(errors(response)), b'role="alert"' in response.body) == ([field], False)
