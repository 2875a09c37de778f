"""Shows the receivers of notifications: a list and forms for the Settings page, and a page for each receiver."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, ClassVar

from msgspec import Struct

from meshcron.api.base.context import Context
from meshcron.domain.notices import (
    FORMATS,
    HIDDEN,
    RECEIVER_EVENTS,
    Delivery,
    EventType,
    Receiver,
    ReceiverTestResult,
)
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.admin.credentials import new_id
from meshcron.service.admin.receivers import Receivers, last_delivery, receiver_of
from meshcron.service.schema.receiver_form import receiver_of_body, recipients
from meshcron.text.headers import header_lines
from meshcron.text.receivers import redacted_address
from meshcron.web.page import Page
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields, message
from meshcron.web.widgets.markup import join

EVENTS: Mapping[EventType, str] = MappingProxyType(
    {
        "failure": "failures",
        "recovery": "recoveries",
        "missed": "missed runs",
        "late": "late starts",
        "long": "long runs",
        "success": "successful runs",
        "output": "output",
        "warning": "runs with a warning",
        "machine_down": "machine offline",
        "machine_up": "machine back online",
        "no_quorum": "no leader",
        "clock": "wrong clock",
    }
)
"""The label of each event type."""

KINDS = MappingProxyType(
    {
        "": "Detect from the address",
        "ping": "Ping (Healthchecks, Uptime Kuma, Cronitor)",
        "mail": "Mail to each job's owner",
    }
)
"""Kinds of receivers that the form offers."""

FORMAT_CHOICES = MappingProxyType({"": "Detect from the URL"} | {name: name for name in FORMATS})

OPTIONS = ("format", "headers", "ca")
"""The fields in the collapsed section of the form."""

BLANK = MappingProxyType(dict.fromkeys(("receiver", "to", "kind", "server", "password", *OPTIONS), ""))
"""The fields of the form for a new receiver."""

WRITE_ONLY = MappingProxyType(
    {
        "password": "The password of the mail server, or the key that signs a webhook.",
        "headers": "For a webhook or ping. One NAME: VALUE on each line.",
    }
)
"""The fields whose values are never sent back to the browser, with their hints."""

SHOWN = ("digest", "timezone", "server", "sender", "format", "ca")
"""The text fields whose stored values the form for editing shows."""

CREDENTIALS = MappingProxyType({"password": "password or key", "headers": "headers", "template": "template"})
"""The fields that are kept if they are left empty, with their names in a sentence."""

TESTS_KEPT = 32
"""The agent keeps the results of this many tests in memory, so that several admins can test at the same time."""


class ShownReceiver(Struct, frozen=True):
    """A receiver as the pages show it."""

    name: str
    address: str
    events: str
    last: Delivery | None
    waiting: int
    warnings: list[str]
    settings: Mapping[str, str]
    """Label -> value, without credentials."""


def listed(context: Context) -> list[ShownReceiver]:
    """All receivers."""
    deliveries, receivers = context.service.catalog.deliveries(), context.service.receivers()
    return [_shown(name, receiver, deliveries, context.receivers) for name, receiver in receivers.items()]


def body_of(form: Mapping[str, str]) -> dict[str, object]:
    """Converts the form to a body for the API. Empty fields are omitted. Raises InvalidRequest."""
    return {
        "name": form.get("receiver", ""),
        "machine_alerts": True,
        **{key: form[key] for key in BLANK if key != "receiver" and form.get(key, "").strip()},
        "password": form.get("password", ""),
        "headers": header_lines(form.get("headers", "").splitlines()),
    }


def form_values(texts: Mapping[str, str] = BLANK, error: InvalidRequest | Conflict | None = None) -> dict[str, Any]:
    """What receiver_form.html needs to show an empty form, or a rejected form with its error."""
    field = "" if error is None else "receiver" if error.field == "name" else error.field
    hints = {key: f"Enter the {key} again." if texts[key] else hint for key, hint in WRITE_ONLY.items()}
    wrong = {field: join(message(error), " ", hints[field]) if field in hints and texts[field] else error}
    return {
        "new": FormFields({**texts, **dict.fromkeys(WRITE_ONLY, "")}, wrong),
        "new_error": message(error) if error and field not in BLANK else "",
        "hints": hints,
        "has_options": any(texts[key] for key in OPTIONS),
        "kinds": KINDS,
        "formats": FORMAT_CHOICES,
    }


def _edit_texts(receiver: Receiver) -> dict[str, str]:
    """The initial values of the form that edits a receiver. A URL is a credential."""
    checked = {f"on-{event}": event in receiver.on for event in RECEIVER_EVENTS} | {"every_job": receiver.every_job}
    checked |= {f"remove-{key}": False for key in CREDENTIALS}
    return {
        "to": receiver.to if receiver.kind == "mail" else "",
        **dict.fromkeys(CREDENTIALS, ""),
        **{key: getattr(receiver, key) for key in SHOWN},
        **{key: "true" if value else "false" for key, value in checked.items()},
    }


def retyped(form: Mapping[str, str], stored: Receiver) -> dict[str, str]:
    """The values of that form after `form` was submitted, without credentials."""
    secret = {*CREDENTIALS, *(() if stored.kind == "mail" else ("to",))}
    return {key: text if key in secret else form.get(key, text) for key, text in _edit_texts(stored).items()}


def edited(form: Mapping[str, str], old: Receiver) -> Receiver:
    """Applies the form to a decrypted receiver. Raises InvalidRequest, also if a credential would be lost."""
    texts = {key: form.get(key, text) for key, text in _edit_texts(old).items()}
    to = texts["to"].strip()
    if old.kind != "mail" and to.endswith(HIDDEN) and to != redacted_address(old):
        raise InvalidRequest("to", "is incomplete", "enter the whole URL, or leave the field empty to keep it")
    events = dict.fromkeys((*old.on, *RECEIVER_EVENTS))
    body: dict[str, object] = {
        "kind": old.kind,
        "to": to if to or old.kind == "mail" else redacted_address(old),
        "on": [event for event in events if texts[f"on-{event}"] == "true"],
        "every_job": texts["every_job"] == "true",
        **{key: texts[key].replace("\r\n", "\n") for key in SHOWN},
    }
    for key in CREDENTIALS:
        if texts[key].strip() or texts[f"remove-{key}"] == "true":
            body[key] = header_lines(texts[key].splitlines()) if key == "headers" else texts[key].replace("\r\n", "\n")
    new = receiver_of_body(body, old)
    for key, name in CREDENTIALS.items():
        if key not in body and getattr(old, key) != getattr(new, key):
            why = f"the stored {name} cannot be kept with another server or format"
            raise InvalidRequest(key, why, "fill in this field, or select Remove below it")
    return new


def _settings(receiver: Receiver) -> dict[str, str]:
    found = {
        "Kind": receiver.kind,
        "Mail server": receiver.server,
        "Sender": receiver.sender,
        "Password" if receiver.kind == "mail" else "Signing key": receiver.password and "set",
        "Template": receiver.template and "set",
        "Format": receiver.format,
        "Headers": ", ".join(name for name, _ in receiver.headers),
        "Certificate authority": receiver.ca and "private",
    }
    return {label: value for label, value in found.items() if value}


def _shown(name: str, receiver: Receiver, deliveries: Iterable[Delivery], receivers: Receivers) -> ShownReceiver:
    own = [delivery for delivery in deliveries if delivery.receiver == name]
    summary = [f"a summary at {receiver.digest} {receiver.timezone or 'UTC'}"] if receiver.digest else []
    events = [EVENTS[event] for event in receiver.on] + summary
    return ShownReceiver(
        name=name,
        address=redacted_address(receiver) if receiver.to else "the owner of each job",
        events=", ".join(events) + ("" if receiver.every_job else " (only of jobs that name it)"),
        last=last_delivery(own),
        waiting=sum(delivery.waiting for delivery in own),
        warnings=receivers.warnings(name, receiver),
        settings=_settings(receiver),
    )


class ReceiverPage(Page):
    """`/ui/receivers/{name}?test=ID`: sends test messages."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}
    HERE = "Settings"
    LOCAL = True
    """This agent asks the other agents itself, as in `ReceiverTestHandler`."""

    def get(self, name: str) -> None:
        """Shows the receiver, and the results of the test that the URL names."""
        self.context.receivers.require_replica()
        self._show(name, self.context.receiver_tests.get((name, self.query.text("test") or ""), ()))

    async def post(self, name: str) -> None:
        """Sends a test message and redirects to the results, so that a reload sends nothing."""
        form = self.form()
        try:
            receiver_tests = await self.context.receivers.test(name, recipients(form.get("to", "")))
        except InvalidRequest as error:
            self._show(name, wrong=error)
        else:
            kept, test_id = self.context.receiver_tests, new_id()
            kept[name, test_id] = receiver_tests
            if len(kept) > TESTS_KEPT:
                del kept[next(iter(kept))]
            self.go(links.page_url("receivers", name, test=test_id))

    def _show(self, name: str, results: Sequence[ReceiverTestResult] = (), wrong: InvalidRequest | None = None) -> None:
        service = self.context.service
        receiver = receiver_of(self.context.receivers.get(name))
        has_no_address = not receiver.to
        shown = _shown(name, receiver, service.catalog.deliveries(), self.context.receivers)
        self.show_page("receiver.html", name, shown=shown, results=results, wrong=wrong, has_no_address=has_no_address)
