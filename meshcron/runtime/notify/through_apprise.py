"""Sends notifications to any service that the Apprise library supports.

Apprise runs in a child process, with this file as its program, because it blocks, needs 40 MiB, and must be killable
when a service does not respond. The URL contains passwords, so it is passed on standard input.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import smtplib
import ssl
import sys
import time
from contextlib import suppress
from typing import Any

import msgspec

from meshcron.domain.notices import Receiver
from meshcron.errors import RestartNeeded
from meshcron.runtime.installation import Sources
from meshcron.runtime.notify import Undelivered, http_failure, is_permanent_smtp, retry_after_us, smtp_failure
from meshcron.runtime.notify.draft import Draft
from meshcron.runtime.notify.redaction import quoted, secrets_of
from meshcron.runtime.notify.services import SERVICES
from meshcron.runtime.notify.text import RenderedMessage, size
from meshcron.text.receivers import NO_APPRISE
from meshcron.tls import VERIFY_FLAGS

SECONDS_MAX = 30.0
"""The timeout for starting the process and sending the message."""

NTFY_JSON_BYTES_MAX = 7500
"""Size limit of title and text in Apprise's JSON for ntfy.

Apprise sends a body of over 8,000 bytes as an attachment, which a server rejects by default. JSON escapes make
non-ASCII text up to three times as long.
"""

UNKNOWN_URL = "Apprise does not know this kind of URL"


SEPARATOR_BYTES = 8
"""Bytes reserved for the separator that Apprise puts between the title and the text."""

_INTERFACE = Sources("runtime/notify/through_apprise.py", "runtime/notify/draft.py")


class _Result(msgspec.Struct):
    """The result that the Apprise child process reports."""

    error: str = ""
    http_status: int = 0
    smtp_code: int = 0
    retry_after_us: int = 0


async def send_through_apprise(receiver: Receiver, draft: Draft) -> None:
    """Send a message, and return when the service has accepted it. Raises Undelivered."""
    if not _INTERFACE.are_unchanged():
        raise Undelivered(str(RestartNeeded()))
    asked = msgspec.json.encode((receiver.to, draft))
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", __name__),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        async with asyncio.timeout(SECONDS_MAX):
            response, _ = await process.communicate(asked)
    except TimeoutError:
        raise Undelivered(f"the request to the service timed out after {SECONDS_MAX:g} s") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise Undelivered("Apprise exited unexpectedly")
    result = msgspec.json.decode(response, type=_Result)
    if result.error:
        is_ours = result.error in {NO_APPRISE, UNKNOWN_URL}
        error = result.error if is_ours else quoted(result.error, secrets_of(receiver))
        if result.smtp_code:
            raise smtp_failure(error, result.smtp_code)
        raise http_failure(error, result.http_status, result.retry_after_us)


def _send(url: str, draft: Draft) -> _Result:
    """Send a message through Apprise. This runs in the child process."""
    try:
        apprise = importlib.import_module("apprise")
    except ModuleNotFoundError:
        return _Result(NO_APPRISE)
    sender = apprise.Apprise()
    if not sender.add(url):
        return _Result(UNKNOWN_URL)
    rendered, result = _fitting(draft, sender[0]), _Result()
    _set_verify_flags()
    _watch_replies(result)
    with apprise.LogCapture(level=apprise.logging.WARNING, fmt="%(message)s") as warnings:
        if sender.notify(title=rendered.title, body=rendered.text, body_format="text", notify_type=draft.severity()):
            return _Result()
        result.error = warnings.getvalue().strip() or "the service did not accept the message"
    return result


def _fitting(draft: Draft, service: Any) -> RenderedMessage:
    """Format the message within the service's size limit, unless the URL has `overflow=split`, which makes Apprise
    split it."""
    whole = draft.render()
    if service.overflow_mode == "split":
        return whole
    bytes_max = service.body_maxlen
    if known := SERVICES.get(str(service.service_name).lower()):
        bytes_max = min(bytes_max, known.bytes_max)
    if service.title_maxlen <= 0 or service.overflow_amalgamate_title:
        bytes_max -= size(whole.title) + SEPARATOR_BYTES
    rendered = draft.render(bytes_max)
    while (
        known is SERVICES["ntfy"]
        and len(json.dumps(rendered.title + rendered.text)) > NTFY_JSON_BYTES_MAX
        and bytes_max
    ):
        bytes_max = bytes_max * 3 // 4
        rendered = draft.render(bytes_max)
    return rendered


def _set_verify_flags() -> None:
    """Make Apprise verify certificates like the other clients. It takes no TLS context, so this patches all of them."""
    wrap_socket = ssl.SSLContext.wrap_socket

    def with_flags(self: ssl.SSLContext, *args: Any, **options: Any) -> ssl.SSLSocket:
        self.verify_flags = VERIFY_FLAGS
        return wrap_socket(self, *args, **options)

    ssl.SSLContext.wrap_socket = with_flags  # type: ignore[method-assign]


def _watch_replies(result: _Result) -> None:
    """Record in `result` the last HTTP error with its retry delay, and the last permanent SMTP error.

    Apprise reports only success or failure, so this patches the two libraries that it sends with.
    """
    session = importlib.import_module("requests").Session
    send, getreply = session.send, smtplib.SMTP.getreply

    def watched_send(self: object, request: object, **options: object) -> object:
        try:
            response = send(self, request, **options)
        except OSError:
            result.http_status = 0
            raise
        if not response.ok:
            result.http_status = response.status_code
            result.retry_after_us = retry_after_us(response.headers.get("Retry-After", ""), time.time_ns() // 1000)
        return response

    def watched_getreply(self: smtplib.SMTP) -> tuple[int, bytes]:
        code, text = getreply(self)
        if is_permanent_smtp(code):
            result.smtp_code = code
        return code, text

    session.send = watched_send
    smtplib.SMTP.getreply = watched_getreply  # type: ignore[method-assign]


if __name__ == "__main__":
    given = msgspec.json.decode(sys.stdin.buffer.read(), type=tuple[str, Draft])
    sys.stdout.buffer.write(msgspec.json.encode(_send(*given)))
