"""Shows the receivers of notifications: a list for the Settings page, and a page for each receiver."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar

from msgspec import Struct

from meshcron.api.base.context import Context
from meshcron.domain.event_types import EVENTS
from meshcron.domain.notices import Delivery, Receiver, ReceiverTestResult
from meshcron.errors import MeshcronError
from meshcron.service.admin.credentials import new_id
from meshcron.service.admin.receivers import Receivers, last_delivery, receiver_of
from meshcron.service.keyring import LockedReceiver
from meshcron.service.schema.receiver_form import recipients
from meshcron.text.receivers import redacted_address
from meshcron.web.form_errors import CheckedForm, explain
from meshcron.web.form_page import FormPage
from meshcron.web.page import Form
from meshcron.web.widgets import links

LOCKED = "This agent cannot decrypt the receiver. Edit it, and enter its URL, password, headers and template again."

TESTS_KEPT = 32
"""The agent keeps the results of this many tests in memory, so that several admins can test at the same time."""


class ShownReceiver(Struct, frozen=True):
    """A receiver as the pages show it."""

    name: str
    address: str
    events: str
    last: Delivery | None
    given_up: int
    warnings: list[str]
    settings: Mapping[str, str]
    """Label -> value, without credentials."""


def listed(context: Context) -> list[ShownReceiver]:
    """All receivers."""
    deliveries, receivers = context.service.catalog.deliveries(), context.service.receivers()
    return [_shown(name, receiver, deliveries, context.receivers) for name, receiver in receivers.items()]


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
    events = [EVENTS[event].label for event in receiver.on] + summary
    return ShownReceiver(
        name=name,
        address=redacted_address(receiver) if receiver.to else "the owner of each job",
        events=", ".join(events) + ("" if receiver.every_job else " (only of jobs that name it)"),
        last=last_delivery(own),
        given_up=sum(delivery.given_up for delivery in own),
        warnings=receivers.warnings(name, receiver),
        settings=_settings(receiver),
    )


class ReceiverPage(FormPage):
    """`/ui/receivers/{name}?test=ID`: sends test messages."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}
    HERE = "Settings"
    LOCAL = True
    """This agent asks the other agents itself, as in `ReceiverTestHandler`."""

    def get(self, name: str) -> None:
        """Shows the receiver, and the results of the test that the URL names."""
        self.context.receivers.require_replica()
        self._show(
            name, CheckedForm({"to": ""}), self.context.receiver_tests.get((name, self.query.text("test") or ""), ())
        )

    async def post(self, name: str) -> None:
        """Sends a test message and redirects to the results, so that a reload sends nothing."""
        receiver_tests = await self.context.receivers.test(name, recipients(self.form().get("to", "")))
        kept, test_id = self.context.receiver_tests, new_id()
        kept[name, test_id] = receiver_tests
        if len(kept) > TESTS_KEPT:
            del kept[next(iter(kept))]
        self.go(links.page_url("receivers", name, test=test_id))

    def show_rejected(self, form: Form, error: MeshcronError) -> None:
        """Shows why no test was sent, and keeps its address."""
        self.context.receivers.require_replica()
        name, texts = self.path_args[0], {"to": form.get("to", "")}
        if isinstance(error, LockedReceiver):
            self._show(name, CheckedForm(texts, notice=LOCKED))
        else:
            self._show(name, CheckedForm(texts, *explain(error, {"to": "to"}, {})))

    def _show(self, name: str, form: CheckedForm, results: Sequence[ReceiverTestResult] = ()) -> None:
        receiver = receiver_of(self.context.receivers.get(name))
        shown = _shown(name, receiver, self.context.service.catalog.deliveries(), self.context.receivers)
        self.show_page("receiver.html", name, shown=shown, results=results, form=form, has_no_address=not receiver.to)
