"""Editing a receiver in Settings."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.notices import Receiver
from meshcron.service.admin.receivers import Receivers
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.web.conftest import Browser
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
    monkeypatch.setattr(Receivers, "put", lambda *given: found.append(given[3]) or store(*given))
    return found


def add(admin: Browser, body: object) -> None:
    assert Client(admin._client.port, SECRETS["admin"])("PUT", "/v1/notify/r", body).status == 201


@pytest.mark.parametrize("body", [HOOK, MAIL])
def test_an_edit_neither_shows_nor_loses_credentials(admin: Browser, saved: list[Receiver], body: object) -> None:
    add(admin, body)
    assert "hunter2" not in page(admin, EDIT)
    typed = {"on-late": "true", "password": "", "headers": "", "template": ""}
    assert admin.send(PATH, form_on=EDIT, do="change", receiver="r", **typed).status == 303
    assert saved[1] == replace(saved[0], on=(*saved[0].on, "late"))


def test_a_receiver_can_subscribe_to_warnings(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, HOOK)
    assert 'name="on-warning"' in page(admin, EDIT)
    admin.send(PATH, form_on=EDIT, do="change", receiver="r", **{"on-warning": "true"})
    assert saved[1].on == (*saved[0].on, "warning")
    assert "runs with a warning" in words(page(admin, "/ui/receivers/r"))


def test_editing_a_receiver_can_replace_or_remove_its_credentials(admin: Browser, saved: list[Receiver]) -> None:
    add(admin, HOOK)
    typed = {"to": "https://example.org/new", "password": "new", "remove-headers": "true"}
    admin.send(PATH, do="change", receiver="r", **typed)
    assert saved[1] == replace(saved[0], to="https://example.org/new", password="new", headers=())


@pytest.mark.parametrize(
    ("body", "typed", "error"),
    [
        (HOOK, {"to": "https://other.example/hunter2"}, "password or key cannot be kept with another server"),
        (MAIL, {"server": "smtp://me@other.lan:587"}, "password or key cannot be kept with another server"),
        (HOOK, {"format": "slack"}, "template cannot be kept"),
        (HOOK, {"to": "https://other.example/..."}, "Is incomplete"),
        (MAIL, {"digest": "noon", "password": "hunter2"}, "Nothing was saved. Enter the new URL, password"),
    ],
)
def test_a_rejected_receiver_edit_saves_nothing_and_shows_no_credentials(
    admin: Browser, saved: list[Receiver], body: object, typed: dict[str, str], error: str
) -> None:
    add(admin, body)
    response = admin.send(PATH, do="change", receiver="r", **typed)
    html = response.body.decode()
    assert (response.status, error in words(html), "hunter2" in html, len(saved)) == (400, True, False, 1)


def test_an_edit_does_not_bring_back_a_removed_receiver(admin: Browser) -> None:
    assert admin.send(PATH, do="change", receiver="r", to="me@example.org").status == 404
