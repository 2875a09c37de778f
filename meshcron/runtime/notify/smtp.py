"""Hands mail to a mail server by SMTP. Every function here blocks."""

from __future__ import annotations

import re
import smtplib
import socket
import ssl
from base64 import b64encode
from collections.abc import Sequence
from email.message import EmailMessage

from meshcron.runtime.notify import Undelivered, is_permanent_smtp
from meshcron.runtime.notify.text import one_line
from meshcron.text.receivers import MailServer
from meshcron.text.values import is_loopback

SILENCE_SECONDS = 15.0
"""How long a mail server may say nothing: some wait several seconds before their greeting, which keeps spam away."""

AUTH_CONTINUE = 334
AUTH_ACCEPTED = 235
"""The reply codes of AUTH: the server wants the next answer, or has signed the user in."""

CLOSING = 421
"""After this reply to one recipient, nobody gets the mail."""

SENDER_REMEDY = "; set another sender with --from"

_ABOUT_SENDER = re.compile(r"sender|from address", re.IGNORECASE)
"""Servers also refuse a sender after RCPT or DATA, and then only their text shows it."""

NOT_ABOUT_SENDER = frozenset({CLOSING, 452, 530, 552})
"""Replies to MAIL with another cause: the server is closing or full, wants a login, or finds the mail too large."""

Refusals = dict[str, tuple[int, bytes]]
"""The server's reply for each recipient that it did not accept."""


def hand_over(mail: EmailMessage, recipients: Sequence[str], server: MailServer, password: str) -> Refusals:
    """Send a mail, and return the recipients that were refused. Raises Undelivered for any other error."""
    try:
        with _connected(server, password) as connection:
            return connection.send_message(mail, to_addrs=recipients)
    except smtplib.SMTPRecipientsRefused as error:
        closing = dict.fromkeys(recipients, (CLOSING, b"the server closed the connection"))
        return closing | error.recipients
    except (OSError, smtplib.SMTPException) as error:
        is_refused = isinstance(error, smtplib.SMTPResponseException) and is_permanent_smtp(error.smtp_code)
        raise Undelivered(_why(error, server) + _remedy(error), is_refused=is_refused) from None


def explained(refusals: Refusals, server: MailServer) -> str:
    """The error for refused recipients. The addresses with the same reply are named together."""
    by_reply: dict[str, list[str]] = {}
    for address, reply in refusals.items():
        by_reply.setdefault(_said(*reply), []).append(address)
    replies = "; to ".join(f"{', '.join(addresses)}: {reply}" for reply, addresses in by_reply.items())
    remedy = SENDER_REMEDY if any(map(_ABOUT_SENDER.search, by_reply)) else ""
    return f"{place(server)} refuses mail to {replies}{remedy}"


def _connected(server: MailServer, password: str) -> smtplib.SMTP:
    """A connection with TLS where the server has it, signed in where there is a password."""
    tls = _tls(checked=bool(password))
    if server.begins_with_tls:
        connection: smtplib.SMTP = smtplib.SMTP_SSL(server.host, server.port, timeout=SILENCE_SECONDS, context=tls)
    else:
        connection = smtplib.SMTP(server.host, server.port, timeout=SILENCE_SECONDS)
    try:
        connection.ehlo_or_helo_if_needed()
        near = server.host == "localhost" or is_loopback(server.host)
        if not server.begins_with_tls and not near:
            if connection.has_extn("starttls"):
                connection.starttls(context=tls)
            elif password:
                _refuse_open_password(server)
        if password:
            _sign_in(connection, server.user, password)
    except BaseException:
        connection.close()
        raise
    return connection


def _sign_in(connection: smtplib.SMTP, user: str, password: str) -> None:
    """Sign in. smtplib sends only ASCII, so this function sends other users and passwords itself, in UTF-8."""
    if user.isascii() and password.isascii():
        connection.login(user, password)
        return
    connection.ehlo_or_helo_if_needed()  # STARTTLS clears the server's features
    offered = connection.esmtp_features.get("auth", "").upper().split()
    answers = {"PLAIN": [f"\0{user}\0{password}"], "LOGIN": [user, password]}
    method = next((name for name in answers if name in offered), None)
    if method is None:
        raise smtplib.SMTPNotSupportedError("a user or password outside ASCII needs AUTH PLAIN or AUTH LOGIN")
    code, text = connection.docmd("AUTH", method)
    for answer in answers[method]:
        if code == AUTH_CONTINUE:
            code, text = connection.docmd(b64encode(answer.encode()).decode())
    if code != AUTH_ACCEPTED:
        raise smtplib.SMTPAuthenticationError(code, text)


def _refuse_open_password(server: MailServer) -> None:
    raise Undelivered(f"{place(server)} offers no TLS, so others could read the password on its way")


def _tls(*, checked: bool) -> ssl.SSLContext:
    """A TLS context. Mail servers do not check each other's certificates, but a password needs that check."""
    context = ssl.create_default_context()
    if not checked:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def place(server: MailServer) -> str:
    """The host and port of a server."""
    return f"{server.host}:{server.port}"


def _remedy(error: Exception) -> str:
    """What to do about an error."""
    is_sender = isinstance(error, smtplib.SMTPSenderRefused) and error.smtp_code not in NOT_ABOUT_SENDER
    if is_sender or (isinstance(error, smtplib.SMTPDataError) and _ABOUT_SENDER.search(str(error))):
        return SENDER_REMEDY
    return ""


def _why(error: Exception, server: MailServer) -> str:
    name = place(server)
    match error:
        case smtplib.SMTPAuthenticationError():
            return f"{name} does not accept the user and the password: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPSenderRefused():
            return f"{name} refuses mail from {error.sender}: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPResponseException():
            return f"{name} refuses the mail: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPNotSupportedError():
            return f"{name} cannot do what this mail needs: {one_line(str(error))}"
        case socket.gaierror():
            return f"the name {server.host} cannot be looked up: {error.strerror}"
        case ConnectionRefusedError():
            return f"no mail server answers at {name}"
        case _ if isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError):
            return f"{name} said nothing for {SILENCE_SECONDS:g} s"
        case ssl.SSLCertVerificationError():
            return f"the certificate of {name} is not valid: {error.verify_message}"
        case ssl.SSLError():
            return f"{name} does not speak TLS: {error.reason}"
        case OSError() if error.strerror:
            return f"{name} cannot be reached: {error.strerror}"
        case _:
            return f"{name} broke off the connection"


def _said(code: int, text: bytes | str) -> str:
    shown = text.decode("utf-8", "replace") if isinstance(text, bytes) else text
    return one_line(f"{code} {shown}")
