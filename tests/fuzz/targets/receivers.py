"""The target for receivers of notifications. It prepares what a delivery needs, and connects to nothing."""

from __future__ import annotations

import json
from email.errors import MessageError
from urllib.parse import urlsplit

from meshcron.domain.notices import Receiver
from meshcron.errors import MeshcronError
from meshcron.http_urls import login_header, place
from meshcron.runtime.notify import mail, redaction, services
from meshcron.service.schema import bodies
from meshcron.service.schema.receiver_form import receiver_of_body
from meshcron.text import receivers
from tests.fuzz.target import Target, json_seeds

SECRET = "SECRET"


def check_receiver_request(data: bytes) -> bool:
    try:
        receiver = receiver_of_body(bodies.parse_object(data))
    except MeshcronError as error:
        str(error).encode()  # the response is UTF-8
        return False
    receivers.kind_warnings("ops", receiver)
    redaction.quoted(receiver.to, redaction.secrets_of(receiver))
    if receiver.kind in {"webhook", "ping"}:
        _check_url(receiver)
    if receiver.kind == "webhook":
        services.service_of(receiver)
    if receiver.kind == "mail":
        _check_mail(receiver)
    if receiver.template:
        filled = receivers.fill(receiver.template, dict.fromkeys(receivers.PLACEHOLDERS, '"{text}'))
        json.dumps(filled, allow_nan=False).encode()
    return True


def _check_url(receiver: Receiver) -> None:
    url = urlsplit(receiver.to)
    url.hostname.encode("idna")  # as the resolver does
    place(url)
    login_header(url)
    services.confirming_url(receiver.to)
    has_secret = SECRET in f"{url.password} {url.path} {url.query}"
    if has_secret and SECRET not in url.netloc.rpartition("@")[2]:
        assert SECRET not in receivers.redacted_address(receiver), "a secret is shown"


def _check_mail(receiver: Receiver) -> None:
    receivers.mail_server(receiver.server).host.encode("idna")  # as the resolver does
    recipients = [mail.with_domain(recipient, is_local_server=True) for recipient in receivers.recipients(receiver.to)]
    try:
        message = mail.addressed(receiver.sender or "meshcron@example.org", recipients)
    except MessageError, ValueError:  # a delivery reports these as an invalid address
        return
    message.as_bytes()


RECEIVERS = [
    {
        "to": f"https://user:{SECRET}@host.example:8443/hooks/{SECRET}?token={SECRET}",
        "template": '{"a": ["{text}", 1.5], "t": "{title}"}',
        "headers": {"X-A": "b"},
        "password": "key",
        "on": ["failure"],
    },
    {
        "to": "Ops <ops@example.org>, root",
        "server": "smtp://me%40example.org@mail.example:587",
        "password": "password",
        "sender": "cron@example.org",
        "digest": "7:00",
        "timezone": "Europe/Berlin",
    },
    {"to": "https://hc-ping.com/0a1b2c3d-0000-4000-8000-000000000000"},
    {"to": f"https://cronitor.link/p/{SECRET}/job?state=run"},
    {"to": f"http://[::1]:80/api/push/{SECRET}?status=up"},
    {"to": f"https://discord.com/api/webhooks/1/{SECRET}", "format": "discord", "kind": "webhook"},
    {"to": f"tgram://{SECRET}/1", "machine_alerts": True},
]

TARGETS = {
    "receivers": Target(
        check_receiver_request,
        json_seeds(RECEIVERS),
        ["service.schema.receiver_form", "text.receivers", "runtime.notify.redaction", "runtime.notify.services"],
        is_json=True,
    ),
}
