"""Test receivers of notifications: a mail server and a web server on loopback, which record what they receive."""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, Self

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult, Envelope, LoginPassword, Session

from tests.certificates import certificate
from tests.ports import free_port

WAIT_SECONDS = 20.0
"""The timeout of each wait. A message arrives within milliseconds, but the test machine may be busy."""


class Mailbox:
    """An SMTP server that records mails. With `password`, it requires a login as the user `ops`."""

    def __init__(self, *, password: str = "", tls: ssl.SSLContext | None = None, starttls: bool = False) -> None:
        self.mails: list[EmailMessage] = []
        self.refuses: dict[str, str] = {}
        """The server's error reply for each refused address."""
        self.is_strict = True
        """Whether to reject addresses without a full domain in the reply to RCPT, as Postfix does with
        `reject_non_fqdn_sender` and `reject_non_fqdn_recipient` (postconf(5))."""
        self.refuses_sender = ""
        """The reply to every MAIL command; "" = accept."""
        self.data_reply: Callable[[bytes], str] = lambda content: "250 OK"
        """The server's reply to the content of a mail."""
        self._password = password.encode()
        auth: dict[str, Any] = {}
        if password:
            auth = {"authenticator": self._authenticate, "auth_required": True, "auth_require_tls": False}
        given = {"tls_context": tls, "require_starttls": True} if starttls else {"ssl_context": tls}
        self._controller = Controller(self, hostname="127.0.0.1", port=free_port(), **given, **auth)

    def __enter__(self) -> Self:
        self._controller.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._controller.stop()

    @property
    def port(self) -> int:
        return int(self._controller.port)

    def allow_plain_text(self) -> None:
        """Offer STARTTLS without requiring it."""
        self._controller.SMTP_kwargs["require_starttls"] = False

    def wait(self, count: int) -> list[EmailMessage]:
        """Wait for `count` mails, and return all mails."""
        wait_until(lambda: len(self.mails) >= count)
        return self.mails

    def _authenticate(self, server: object, session: object, envelope: object, kind: str, data: object) -> AuthResult:
        assert isinstance(data, LoginPassword)
        return AuthResult(success=(data.login, data.password) == (b"ops", self._password), handled=False)

    async def handle_MAIL(  # noqa: N802
        self, server: object, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        envelope.mail_from = None if self.refuses_sender else address
        return self.refuses_sender or "250 OK"

    async def handle_RCPT(  # noqa: N802 - aiosmtpd requires this name
        self, server: object, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        for role, one in (("Sender", envelope.mail_from or ""), ("Recipient", address)):
            if self.is_strict and "." not in one.partition("@")[2]:
                return f"504 5.5.2 <{one}>: {role} address rejected: need fully-qualified address"
        if address in self.refuses:
            return self.refuses[address]
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: object, session: Session, envelope: Envelope) -> str:  # noqa: N802
        assert isinstance(envelope.content, bytes)
        if not (reply := self.data_reply(envelope.content)).startswith("250"):
            return reply
        mail = message_from_bytes(envelope.content.replace(b"\r\n", b"\n"), policy=policy.default)
        mail["X-Recipients"] = ", ".join(envelope.rcpt_tos)
        self.mails.append(mail)
        return "250 OK"


class Request(NamedTuple):
    """An HTTP request that a `Hook` received."""

    method: str
    path: str
    headers: dict[str, str]
    """The request headers, with names in lower case."""
    body: bytes


class Hook:
    """A web server that records requests. The function `answer` returns the status, headers and body of
    each response."""

    def __init__(
        self,
        answer: Callable[[Request], tuple[int, dict[str, str], bytes]] | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        port: int = 0,
    ) -> None:
        self.requests: list[Request] = []
        self.answer = answer or (lambda request: (200, {}, b"thanks"))
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                length = int(self.headers.get("Content-Length", 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                request = Request(self.command, self.path, headers, self.rfile.read(length))
                hook.requests.append(request)
                status, own, body = hook.answer(request)
                self.send_response(status)
                for name, value in {"Content-Length": str(len(body)), **own}.items():
                    self.send_header(name, value)
                self.end_headers()
                with suppress(ConnectionError):  # the client may close the connection early
                    self.wfile.write(body)

            do_GET = do_POST

            def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - http.server's name
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self._server.daemon_threads = True
        self._scheme = "https" if tls else "http"
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    @property
    def url(self) -> str:
        return f"{self._scheme}://127.0.0.1:{self._server.server_port}"

    def wait(self, count: int) -> list[Request]:
        """Wait for `count` requests, and return all requests."""
        wait_until(lambda: len(self.requests) >= count)
        return self.requests


def certified(directory: Path) -> tuple[ssl.SSLContext, Path]:
    """The TLS context of a server at 127.0.0.1, and its self-signed certificate."""
    made, key = certificate(directory, "IP:127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made, key)
    return context, made


def wait_until(is_true: Callable[[], bool]) -> None:
    """Wait until `is_true()`. Fails after WAIT_SECONDS."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_true():
        assert time.monotonic() < deadline, f"waited {WAIT_SECONDS:g} s in vain"
        time.sleep(0.01)
