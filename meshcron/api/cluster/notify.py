"""Handlers that list, add, remove and test the receivers of notifications."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, ClassVar
from urllib.parse import quote
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import replace

from meshcron.api.access import auth
from meshcron.api.base.handler import Handler
from meshcron.api.schema import fields
from meshcron.api.schema.bodies import JsonObject, parse
from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.notices import (
    DEFAULT_EVENTS,
    ENCRYPTED_SINCE,
    FORMATS,
    MACHINE_EVENTS,
    MACHINE_EVENTS_SINCE,
    RECEIVER_EVENTS,
    Delivery,
    Message,
    Notice,
    Receiver,
    ReceiverTestResult,
)
from meshcron.errors import Conflict, InvalidRequest, NotFound
from meshcron.formats.api_constants import NO_RECEIVERS, RECEIVER_KINDS
from meshcron.formats.entries import ResourcePut
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.service.cluster_views import FAILED
from meshcron.service.keyring import Keyring, LockedReceiver, resource_of
from meshcron.service.service import Service
from meshcron.text import receivers
from meshcron.text.times import instant_text

PING_OCCASIONS = ("success", "failure", "missed")
"""The default occasions of a ping. A ping reports whether the last run succeeded."""

ADDRESS_CHARS_MAX = 4096
"""A URL with a token in it may be long."""

TEMPLATE_CHARS_MAX = 16 * 1024

NOT_ENCRYPTED = "its credentials are stored unencrypted until every machine is online and runs this version of meshcron"

_DIGEST = re.compile(r"([01]?\d|2[0-3]):[0-5]\d", re.ASCII)
_body = msgspec.json.Decoder(Receiver)


class ReceiversHandler(Handler):
    """`GET`, `POST /v1/notify`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "admin"}

    async def get(self) -> None:
        """Every receiver, by name, with its last outcome."""
        service, keyring = self.context.service, self.context.keyring
        deliveries = service.deliveries()
        await self.show_table([shown(name, one, deliveries, keyring) for name, one in known(service).items()])

    async def post(self) -> None:
        """Add a receiver."""
        name, receiver = await add(self, self.body())
        self.set_header("Location", f"/v1/notify/{quote(name, safe='')}")
        self.show(shown(name, receiver, (), self.context.keyring), HTTPStatus.CREATED)


class ReceiverHandler(Handler):
    """`GET`, `PUT`, `DELETE /v1/notify/{name}`."""

    NEEDS: ClassVar = {"GET": "viewer", "PUT": "admin", "DELETE": "admin"}

    def get(self, name: str) -> None:
        """One receiver."""
        service = self.context.service
        self.show(shown(name, found(service, name), service.deliveries(), self.context.keyring))

    async def put(self, name: str) -> None:
        """Add or replace a receiver."""
        stored = known(self.context.service).get(_new_name(name))
        try:
            old = stored and self.context.keyring.decrypted(name, stored)
        except LockedReceiver:
            if stored and stored.kind != "mail" and str(self.body().get("to")).strip() == stored.to:
                raise  # the body has only the placeholder of the URL
            old = None
        receiver = await _store_first(self, name, _variants(self.body(), old))
        status = HTTPStatus.OK if stored else HTTPStatus.CREATED
        self.show(shown(name, receiver, self.context.service.deliveries(), self.context.keyring), status)

    async def delete(self, name: str) -> None:
        """Remove a receiver and its pending messages."""
        self.show(shown(name, await remove(self, name), (), None))


class ReceiverTestHandler(Handler):
    """`POST /v1/notify/{name}/test`: every agent that may lead sends a message."""

    NEEDS: ClassVar = {"POST": "admin"}
    LOCAL: ClassVar = True
    """This agent asks the others itself, because a mail server may be too slow for a forwarded request."""

    async def post(self, name: str) -> None:
        """Answers with the result from each agent."""
        to = recipients(self.optional_body().get("to", ""))
        trials = await try_out(self, name, to)
        self.show(
            {
                "status": _status(any(trial.said for trial in trials)),
                "ms": max((trial.took_ms for trial in trials), default=0),
                "agents": [
                    {"agent": one.agent, "status": _status(one.said), "error": one.said, "ms": one.took_ms}
                    for one in trials
                ],
            }
        )


def known(service: Service) -> dict[str, Receiver]:
    """All receivers by name, as they are stored."""
    return service.receivers()


def found(service: Service, name: str) -> Receiver:
    """One receiver. Raises NotFound."""
    try:
        return known(service)[name]
    except KeyError:
        raise NotFound("receiver", name) from None


async def add(handler: Handler, body: JsonObject) -> tuple[str, Receiver]:
    """Store the new receiver that a body describes, and return its stored form. Raises InvalidRequest, Conflict."""
    name, variants = _new_name(body.get("name", "")), _variants(body)
    if stored := known(handler.context.service).get(name):
        old = handler.context.keyring.decrypted(name, stored)
        if old not in variants:  # a repeated request is no conflict
            raise Conflict("name", f"there is a receiver named {name!r}", "choose another name, or replace it")
        variants = [old]
    return name, await _store_first(handler, name, variants)


def _variants(body: JsonObject, stored: Receiver | None = None) -> list[Receiver]:
    """The receiver that a body describes. With `machine_alerts`, a variant with the machine events comes first."""
    receiver = receiver_form(body, stored)
    is_wanted = body.get("machine_alerts") is not None and fields.flag(body["machine_alerts"], "machine_alerts")
    if is_wanted and body.get("on") is None and receiver.kind != "ping":
        return [replace(receiver, on=receiver.on + MACHINE_EVENTS), receiver]
    return [receiver]


async def _store_first(handler: Handler, name: str, variants: list[Receiver]) -> Receiver:
    """Store the first variant that shuts out no older agent. Returns its stored form."""
    service = handler.context.service
    is_supported = service.agent().protocol >= MACHINE_EVENTS_SINCE or _all_speak(service, MACHINE_EVENTS_SINCE)
    if len(variants) > 1 and is_supported:
        try:
            return await _store(handler, name, variants[0])
        except Conflict as error:
            if error.field != "protocol":
                raise
    return await _store(handler, name, variants[-1])


def _all_speak(service: Service, protocol: int) -> bool:
    return all(one.status != FAILED and one.protocol >= protocol for one in service.members())


def _new_name(value: object) -> str:
    name = fields.name(value, "name")
    if name == NO_RECEIVERS:
        raise InvalidRequest("name", f"{NO_RECEIVERS!r} stands for nobody in --notify", "choose another name")
    return name


async def _store(handler: Handler, name: str, receiver: Receiver) -> Receiver:
    """Store a receiver, encrypted unless that would shut out an older agent. Returns its stored form."""
    service = handler.context.service

    async def put(stored: Receiver) -> Receiver:
        await service.put_resource(PutResource(resource_of(name, stored), handler.actor), handler.key)
        return stored

    protocol = max(service.agent().protocol, PROTOCOL_SCHEMA.needs(ResourcePut(resource_of(name, receiver))))
    is_optional = protocol < ENCRYPTED_SINCE
    if not receiver.is_plain or (is_optional and not _all_speak(service, ENCRYPTED_SINCE)):
        return await put(receiver)
    try:
        return await put(await handler.context.keyring.encrypted(name, receiver))
    except Conflict as error:
        if error.field != "protocol" or not is_optional:
            raise
    return await put(receiver)  # a voter has just gone offline, so the protocol cannot be raised


async def remove(handler: Handler, name: str) -> Receiver:
    """Remove a receiver. Raises NotFound."""
    command = DeleteResource("receiver", name, handler.actor)
    return _body.decode((await handler.context.service.delete_resource(command, handler.key)).body)


async def try_out(handler: Handler, name: str, to: str = "") -> Sequence[ReceiverTestResult]:
    """Send a test message from every agent that can become leader. `to` replaces the receiver's address. Raises
    NotFound, Conflict."""
    context = handler.context
    refuse_without_log(handler)
    receiver = found(context.service, name)
    if receiver.kind == "mail" and not (to or receiver.to):
        why = f"{name} has no address of its own: the owner of each job gets the mail"
        raise InvalidRequest("to", why, "name an address for the test")
    now_us = context.wall_clock_us()
    notice = Notice(occasion="test", job="", at_wall_us=now_us, agent=context.settings.agent)
    message = Message(id=auth.new_id(), receiver=name, to=to, notices=(notice,))
    return await context.try_receiver(message, context.keyring.decrypted(name, receiver))


def refuse_without_log(handler: Handler) -> None:
    """Raise Conflict if this agent does not hold the log, and so knows no receivers."""
    context = handler.context
    if context.forwarder is not None and not context.forwarder.knows_tokens():
        leader = context.service.agent().leader or "another agent"
        raise Conflict("agent", f"{context.settings.agent} does not hold the log, and sends nothing", f"ask {leader}")


def receiver_form(body: JsonObject, stored: Receiver | None = None) -> Receiver:
    """The receiver that a body describes. Stored values that answers hide, such as the password, are kept if the body
    omits them. Raises InvalidRequest."""
    given = {key: value for key, value in body.items() if value is not None}
    to = fields.line(ADDRESS_CHARS_MAX)(given.get("to", ""), "to").strip()
    if not to and given.get("kind") != "mail":
        raise InvalidRequest(
            "to", "is missing", 'an address or a URL; the kind "mail" alone tells the owner of each job'
        )
    kind: Any = fields.choice(*RECEIVER_KINDS)(given.get("kind") or receivers.kind_of(to), "kind")
    if stored and stored.kind == kind and to == receivers.redacted_address(stored):
        to = stored.to
    receiver = Receiver(
        kind=kind,
        to=to,
        on=_occasions(given.get("on"), kind),
        every_job=fields.flag(given.get("every_job", True), "every_job"),
        digest=_digest(given.get("digest", "")),
        timezone=_timezone(given.get("timezone", "")),
        server=fields.line()(given.get("server", ""), "server").strip(),
        sender=fields.email(given.get("sender", ""), "sender"),
        password=fields.line()(given.get("password", ""), "password"),
        template=fields.text(given.get("template", ""), "template").strip(),
        format=fields.choice(*FORMATS)(given["format"], "format") if given.get("format", "") != "" else "",
        headers=receivers.headers(given.get("headers", {})),
        ca=receivers.certificates(fields.text(given.get("ca", ""), "ca")),
    )
    if stored and _place(stored) == _place(receiver):
        hidden = {key: getattr(stored, key) for key in ("password", "template", "headers", "ca") if key not in given}
        if receiver.format not in {"", stored.format}:
            hidden.pop("template", None)
        receiver = replace(receiver, **hidden)
    _check(receiver)
    return receiver


def _place(receiver: Receiver) -> tuple[str, str]:
    """The destination of messages. Stored secrets are kept only if the destination stays the same."""
    return receiver.kind, receiver.server if receiver.kind == "mail" else receivers.redacted_address(receiver)


def warnings_of(name: str, stored: Receiver, keyring: Keyring) -> list[str]:
    """What needs attention about a stored receiver."""
    found = receivers.warnings(stored) + ([NOT_ENCRYPTED] if stored.is_plain else [])
    try:
        keyring.decrypted(name, stored)
    except LockedReceiver as error:
        found.append(f"{error.why}. Try: {error.hint}")
    return found


def shown(name: str, receiver: Receiver, deliveries: Sequence[Delivery], keyring: Keyring | None) -> JsonObject:
    """A stored receiver without its secrets, and the result of its last delivery. No `keyring`, no warnings."""
    theirs = [one for one in deliveries if one.receiver == name]
    last, warnings = last_of(theirs), warnings_of(name, receiver, keyring) if keyring else []
    return {
        "id": name,
        "name": name,
        "kind": receiver.kind,
        "to": receivers.redacted_address(receiver),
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
        "header_names": [name for name, _ in receiver.headers],
        "waiting": sum(one.waiting for one in theirs),
        "given_up": sum(one.given_up for one in theirs),
        "last": last and {"at": instant_text(last.at_wall_us), "status": _status(last.said), "error": last.said},
        **({"warnings": warnings} if warnings else {}),
    }


def last_of(deliveries: Sequence[Delivery]) -> Delivery | None:
    """The newest failed delivery, or else the newest delivery. A receiver may have several addresses."""
    return max(deliveries, key=lambda one: (bool(one.said), one.at_wall_us), default=None)


def _status(said: object) -> str:
    return "failed" if said else "ok"


def _occasions(value: object, kind: str) -> Any:
    if value is None:
        return PING_OCCASIONS if kind == "ping" else DEFAULT_EVENTS
    return tuple(dict.fromkeys(fields.items(value, "on", fields.choice(*RECEIVER_EVENTS))))


def _digest(value: object) -> str:
    text = fields.line()(value, "digest").strip()
    if text and not _DIGEST.fullmatch(text):
        raise InvalidRequest("digest", "is not a time of day", "07:00")
    return text.rjust(5, "0") if text else ""


def _timezone(value: object) -> str:
    name = fields.timezone(value, "timezone")
    try:
        return name and ZoneInfo(name).key
    except (KeyError, ValueError, OSError):
        raise InvalidRequest("timezone", f"{name!r} is not a time zone", "e.g. Europe/Berlin") from None


def _check(receiver: Receiver) -> None:
    """Refuse what could never be sent, or would do nothing. Raises InvalidRequest."""
    checks: Mapping[str, Any] = {"mail": _check_mail, "webhook": _check_webhook, "ping": _check_ping}
    checks.get(receiver.kind, _check_apprise)(receiver)
    if receiver.kind != "mail" and (receiver.server or receiver.sender):
        field = "server" if receiver.server else "sender"
        raise InvalidRequest(field, f"is for mail, and this is a receiver of the kind {receiver.kind}", "leave it out")
    if receiver.kind != "webhook" and (receiver.template or receiver.format):
        raise InvalidRequest("template" if receiver.template else "format", "is for webhooks", "leave it out")
    if receiver.kind not in {"webhook", "ping"} and receiver.headers:
        raise InvalidRequest("headers", "is for webhooks and pings", "leave it out")
    if receiver.kind == "apprise" and receiver.ca:
        raise InvalidRequest("ca", "is not used by Apprise", "set REQUESTS_CA_BUNDLE in the agent's environment")


def recipients(value: object) -> str:
    """The field `to` of a mail; "" is fine. Raises InvalidRequest."""
    text = fields.line()(value, "to").strip()
    receivers.recipients(text)
    return text


def _check_mail(receiver: Receiver) -> None:
    recipients(receiver.to)
    server = receivers.mail_server(receiver.server)
    if receiver.password and not server.user:
        raise InvalidRequest("server", "names no user for the password", "smtp://USER@mail.example.org:587")
    if receiver.digest and not receiver.to:
        raise InvalidRequest("digest", "needs an address: the owners of jobs get no summary", "give an address")


def _check_webhook(receiver: Receiver) -> None:
    receivers.check_web_url(receiver.to)
    if receiver.template:
        if len(receiver.template) > TEMPLATE_CHARS_MAX:
            raise InvalidRequest("template", f"is longer than {TEMPLATE_CHARS_MAX} characters", "shorten it")
        parse(receiver.template.encode())  # bounds its depth
        receivers.check_template(receiver.template)


def _check_ping(receiver: Receiver) -> None:
    receivers.check_web_url(receiver.to)
    if "output" in receiver.on or receiver.digest:
        field = "digest" if receiver.digest else "on"
        raise InvalidRequest(field, "does not suit a ping, which only says good or bad", "success, failure, missed")


def _check_apprise(receiver: Receiver) -> None:
    if "://" not in receiver.to:
        raise InvalidRequest("to", "is not a URL of Apprise", "such as tgram://TOKEN/CHAT")
