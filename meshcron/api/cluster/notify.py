"""Handlers that list, add, remove and test the receivers of notifications."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import Annotated, ClassVar, Literal, NotRequired, TypedDict
from urllib.parse import quote

from meshcron.api.base.conditions import if_resource_revision, needs_body, set_etag
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import CONDITIONS, ETAG, IDEMPOTENCY_KEY, LOCATION, PAGE
from meshcron.domain.notices import Delivery, Receiver
from meshcron.domain.resource_revisions import revision_of
from meshcron.service.admin.receivers import last_delivery, receiver_of
from meshcron.service.keyring import LockedReceiver
from meshcron.service.schema.json_types import Named, Time, about
from meshcron.service.schema.receiver_form import (
    ReceiverEvent,
    ReceiverInput,
    ReceiverKind,
    receiver_of_body,
    recipients,
)
from meshcron.text.receivers import redacted_address
from meshcron.text.times import instant_text

Outcome = Literal["ok", "failed"]


class DeliveryJson(TypedDict):
    at: Time
    status: Outcome
    error: str


class ReceiverJson(Named):
    kind: ReceiverKind
    to: Annotated[str, about("Of a URL, only the host is shown.")]
    on: Sequence[ReceiverEvent]
    every_job: bool
    digest: str
    timezone: str
    server: str
    sender: str
    has_password: bool
    has_template: bool
    has_ca: bool
    format: str
    header_names: list[str]
    waiting: Annotated[int, about("The number of undelivered notifications.")]
    given_up: int
    last: DeliveryJson | None
    warnings: NotRequired[Annotated[Sequence[str], about("Why the agent cannot send to this receiver.")]]


class TrialInput(TypedDict, total=False):
    to: Annotated[str, about("A mail address to use for this test.")]


class Trial(TypedDict):
    """The test result of one agent."""

    agent: str
    status: Outcome
    error: str
    ms: int


class Trials(TypedDict):
    """The test results of all agents."""

    status: Outcome
    ms: int
    agents: list[Trial]


class ReceiversHandler(Handler):
    @operation(Section.NOTIFICATIONS, "viewer", "List the receivers", *PAGE)
    def get(self) -> Listing[ReceiverJson]:
        service, warnings = self.context.service, self.context.receivers.warnings
        deliveries = service.catalog.deliveries()
        return self.table(
            [
                _receiver_json(name, receiver, deliveries, warnings(name, receiver))
                for name, receiver in service.receivers().items()
            ]
        )

    @operation(
        Section.NOTIFICATIONS,
        "admin",
        "Add a receiver",
        IDEMPOTENCY_KEY,
        LOCATION,
        ETAG,
        body=ReceiverInput,
        statuses=(201,),
    )
    async def post(self) -> ReceiverJson:
        receivers, body = self.context.receivers, self.body()
        name = receivers.valid_name(body.get("name", ""))
        added = await receivers.add(self.caller, name, receiver_of_body(body), self.key)
        receiver = receiver_of(added)
        set_etag(self, revision_of(added))
        self.set_header("Location", f"/v1/notify/{quote(name, safe='')}")
        return _receiver_json(name, receiver, (), receivers.warnings(name, receiver))


class ReceiverHandler(Handler):
    @operation(Section.NOTIFICATIONS, "viewer", "Show a receiver", *CONDITIONS, ETAG, statuses=(200, 304))
    def get(self, name: str) -> ReceiverJson | None:
        stored = self.context.receivers.get(name)
        return self._current(name, receiver_of(stored)) if needs_body(self, revision_of(stored)) else None

    @operation(
        Section.NOTIFICATIONS,
        "admin",
        "Add or replace a receiver",
        IDEMPOTENCY_KEY,
        *CONDITIONS,
        ETAG,
        body=ReceiverInput,
        statuses=(200, 201),
    )
    async def put(self, name: str) -> ReceiverJson:
        stored = self.context.service.receivers().get(self.context.receivers.valid_name(name))
        required = if_resource_revision(self.request.headers, self.context.receivers.revision(name))
        body = self.body()
        try:
            old = stored and self.context.keyring.decrypted(name, stored)
        except LockedReceiver:
            if stored and stored.kind != "mail" and str(body.get("to")).strip() == stored.to:
                raise  # the body has only the placeholder of the URL
            old = None
        receiver = receiver_of_body(body, old)
        saved = await self.context.receivers.put(self.caller, name, receiver, self.key, if_revision=required)
        set_etag(self, revision_of(saved))
        self.set_status(HTTPStatus.OK if stored else HTTPStatus.CREATED)
        return self._current(name, receiver_of(saved))

    @operation(
        Section.NOTIFICATIONS, "admin", "Remove a receiver and its pending messages", IDEMPOTENCY_KEY, *CONDITIONS
    )
    async def delete(self, name: str) -> ReceiverJson:
        required = if_resource_revision(self.request.headers, self.context.receivers.revision(name))
        deleted = await self.context.receivers.delete(self.caller, name, self.key, if_revision=required)
        return _receiver_json(name, receiver_of(deleted), (), ())

    def _current(self, name: str, receiver: Receiver) -> ReceiverJson:
        warnings = self.context.receivers.warnings(name, receiver)
        return _receiver_json(name, receiver, self.context.service.catalog.deliveries(), warnings)


class ReceiverTestHandler(Handler):
    LOCAL: ClassVar = True
    """This agent contacts the others itself, because a mail server may be too slow for a forwarded request."""

    @operation(Section.NOTIFICATIONS, "admin", "Send a test message", optional_body=TrialInput)
    async def post(self, name: str) -> Trials:
        results = await self.context.receivers.test(name, recipients(self.optional_body().get("to", "")))
        return {
            "status": _outcome(any(result.error for result in results)),
            "ms": max((result.took_ms for result in results), default=0),
            "agents": [
                {"agent": result.agent, "status": _outcome(result.error), "error": result.error, "ms": result.took_ms}
                for result in results
            ],
        }


def _receiver_json(
    name: str, receiver: Receiver, deliveries: Sequence[Delivery], warnings: Sequence[str]
) -> ReceiverJson:
    """A stored receiver without its credentials, and the result of its last delivery."""
    own = [delivery for delivery in deliveries if delivery.receiver == name]
    last = last_delivery(own)
    result: ReceiverJson = {
        "id": name,
        "name": name,
        "kind": receiver.kind,
        "to": redacted_address(receiver),
        "on": receiver.on,
        "every_job": receiver.every_job,
        "digest": receiver.digest,
        "timezone": receiver.timezone,
        "server": receiver.server,
        "sender": receiver.sender,
        "has_password": bool(receiver.password),
        "has_template": bool(receiver.template),
        "has_ca": bool(receiver.ca),
        "format": receiver.format,
        "header_names": [header for header, _ in receiver.headers],
        "waiting": sum(delivery.waiting for delivery in own),
        "given_up": sum(delivery.given_up for delivery in own),
        "last": {"at": instant_text(last.at_wall_us), "status": _outcome(last.error), "error": last.error}
        if last
        else None,
    }
    if warnings:
        result["warnings"] = warnings
    return result


def _outcome(error: object) -> Outcome:
    return "failed" if error else "ok"
