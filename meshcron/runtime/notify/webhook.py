"""Messages over HTTP: webhooks with a JSON body, and pings as Healthchecks takes them."""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from urllib.parse import urlsplit

from meshcron.domain.model import SECOND_US
from meshcron.domain.notices import Message, Notice, Receiver
from meshcron.runtime.notify.http_client import HttpClient
from meshcron.runtime.notify.text import Letter
from meshcron.text.receivers import fill

GOOD = frozenset({"success", "recovery", "test"})
"""Occasions that a ping reports as good; all others are a failure."""

KEY_PREFIX = "whsec_"
"""Begins a key that is written in base64 (Standard Webhooks)."""


async def send_webhook(
    http: HttpClient, receiver: Receiver, message: Message, letter: Letter, url: Callable[[Notice], str], wall_us: int
) -> None:
    """POST the message as JSON. Raises Undelivered."""
    content = (
        fill(receiver.template, _values(message, letter, url)) if receiver.template else _body(message, letter, url)
    )
    body = json.dumps(content, ensure_ascii=False).encode("utf-8", "replace")
    seconds = str(wall_us // SECOND_US)
    headers = {"Content-Type": "application/json", "webhook-id": message.id, "webhook-timestamp": seconds}
    if receiver.password:
        headers["webhook-signature"] = signature(receiver.password, message.id, seconds, body)
    await http.post(receiver.to, headers, body)


def signature(key: str, message_id: str, seconds: str, body: bytes) -> str:
    """The header `webhook-signature`: HMAC-SHA256 of `ID.TIMESTAMP.BODY`, as Standard Webhooks has it."""
    secret = key.encode()
    if key.startswith(KEY_PREFIX):
        with suppress(binascii.Error):  # a plain key may have the same prefix
            secret = base64.b64decode(key.removeprefix(KEY_PREFIX), validate=True)
    signed = f"{message_id}.{seconds}.".encode() + body
    return f"v1,{base64.b64encode(hmac.digest(secret, signed, hashlib.sha256)).decode()}"


async def send_ping(http: HttpClient, receiver: Receiver, message: Message, letter: Letter) -> None:
    """POST the text to the URL of a check, or to its `/fail`. Raises Undelivered."""
    parts = urlsplit(receiver.to)
    if any(notice.occasion not in GOOD for notice in message.notices):
        parts = parts._replace(path=f"{parts.path.rstrip('/')}/fail")
    await http.post(
        parts.geturl(), {"Content-Type": "text/plain; charset=utf-8"}, letter.text.encode("utf-8", "replace")
    )


def _body(message: Message, letter: Letter, url: Callable[[Notice], str]) -> dict[str, object]:
    return {
        "id": message.id,
        "receiver": message.receiver,
        "title": letter.title,
        "text": letter.text,
        "notices": [_notice(notice, url(notice)) for notice in message.notices],
    }


def _time(wall_us: int) -> str | None:
    """RFC 3339; None for an instant that is not known."""
    return f"{datetime.fromtimestamp(wall_us // SECOND_US, UTC):%Y-%m-%dT%H:%M:%SZ}" if wall_us else None


def _notice(notice: Notice, url: str) -> dict[str, object]:
    return {
        "occasion": notice.occasion,
        "job": notice.job,
        "at": _time(notice.at_wall_us),
        "agent": notice.agent,
        "status": notice.status,
        "reason": notice.reason,
        "exit_code": notice.exit_code,
        "started_at": _time(notice.started_wall_us),
        "finished_at": _time(notice.finished_wall_us),
        "last_success": _time(notice.last_success_wall_us),
        "output": notice.output_tail,
        "count": notice.count,
        "run_id": notice.run_id,
        "execution_id": notice.execution_id,
        "url": url,
    }


def _values(message: Message, letter: Letter, url: Callable[[Notice], str]) -> dict[str, str]:
    """The values for a template's placeholders. The distinct values of several notices are joined."""
    notices = message.notices

    def joined(values: Iterable[str], between: str = ", ") -> str:
        return between.join(dict.fromkeys(value for value in values if value))

    return {
        "title": letter.title,
        "text": letter.text,
        "id": message.id,
        "job": joined(notice.job for notice in notices),
        "occasion": joined(notice.occasion for notice in notices),
        "agent": joined(notice.agent for notice in notices),
        "status": joined(notice.status for notice in notices),
        "reason": joined(notice.reason for notice in notices),
        "output": joined((notice.output_tail for notice in notices), "\n"),
        "url": joined((url(notice) for notice in notices), "\n"),
    }
