"""Shows the receivers of notifications: a list for the Settings page, and a page for each receiver."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, ClassVar

from msgspec import Struct

from meshcron.api.base.context import Context
from meshcron.domain.notices import FORMATS, NO_MACHINE_ALERTS, Delivery, EventType, Receiver, ReceiverTestResult
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.admin.credentials import new_id
from meshcron.service.admin.receivers import Receivers, last_delivery, receiver_of
from meshcron.service.schema.receiver_form import recipients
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


def listed(context: Context, added: str = "") -> list[ShownReceiver]:
    """All receivers. The newly `added` one gets a warning if it has no machine events."""
    deliveries, found = context.service.catalog.deliveries(), []
    for name, receiver in context.service.receivers().items():
        found.append(_shown(name, receiver, deliveries, context.receivers))
        if name == added and "machine_down" not in receiver.on:
            found[-1].warnings.append(f"{NO_MACHINE_ALERTS}. Try: remove it and add it again when they do")
    return found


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
        "formats": {"": "Detect from the URL"} | {name: name for name in FORMATS},
    }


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
    own = [one for one in deliveries if one.receiver == name]
    events = [EVENTS[one] for one in receiver.on] + ([f"a summary at {receiver.digest}"] if receiver.digest else [])
    return ShownReceiver(
        name=name,
        address=redacted_address(receiver) if receiver.to else "the owner of each job",
        events=", ".join(events) + ("" if receiver.every_job else " (only of jobs that name it)"),
        last=last_delivery(own),
        waiting=sum(one.waiting for one in own),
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
