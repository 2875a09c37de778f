"""Submits mail to a server by SMTP. All functions in this module block."""

from __future__ import annotations

import errno
import re
import smtplib
import socket
import ssl
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing, suppress
from email.message import EmailMessage

from meshcron.domain.notices import Receiver
from meshcron.runtime.notify import LOGIN_REPLIES, LOGIN_RETRY_US, Undelivered, is_permanent_smtp, smtp_failure, tls
from meshcron.runtime.notify.text import one_line
from meshcron.text.receivers import MailServer, mail_server
from meshcron.text.values import is_loopback
from meshcron.tls import client_context

GREETING_SECONDS = 15.0
"""The timeout for the connection and the greeting. Some servers delay the greeting to deter spam."""

REPLY_SECONDS = 300.0
"""The timeout for each later reply. A server may filter a mail before it replies, and a retry would duplicate it."""

QUIT_SECONDS = 2.0

AUTH_REQUIRED = 530

NOT_LISTENING = frozenset({errno.ECONNREFUSED, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.ENETUNREACH})
"""The errors of a connection to `localhost` that mean no server is running.

The last address tried may be IPv6, which may be disabled.
"""

AUTH_CONTINUE = 334
AUTH_ACCEPTED = 235
"""The reply codes of AUTH: the server expects the next response, or has accepted the login."""

CLOSING = 421
"""The reply code with which a server closes the connection. If one recipient gets it, no recipient gets the mail."""

SENDER_REMEDY = "; set another sender with --from"

_ABOUT_SENDER = re.compile(r"sender|from address", re.IGNORECASE)
"""Matches a reply that rejects the sender. Servers may do that after RCPT or DATA, where only the text shows it."""

NOT_ABOUT_SENDER = frozenset({CLOSING, 452, AUTH_REQUIRED, 552})
"""Replies to MAIL that are not about the sender: the server is closing or full, needs a login, or finds the mail too
large."""

Refusals = dict[str, tuple[int, bytes]]
"""The server's reply for each recipient that it did not accept."""


class NoServer(Undelivered):
    """No server is listening at the mail server's address."""


def hand_over(mail: EmailMessage, recipients: Sequence[str], receiver: Receiver) -> Refusals:
    """Send a mail, and return the recipients that the server rejected. Raises Undelivered for any other error."""
    server = mail_server(receiver.server)
    try:
        with closing(_connected(server, receiver)) as connection:
            if receiver.password:
                _sign_in(connection, server.user, receiver.password)
            refusals = connection.send_message(mail, to_addrs=recipients)
            with suppress(OSError):  # the server has the mail
                _set_timeout(connection, QUIT_SECONDS)
                connection.quit()
            return refusals
    except smtplib.SMTPRecipientsRefused as error:
        deferred = dict.fromkeys(recipients, (CLOSING, b"the server closed the connection"))
        return deferred | error.recipients
    except (OSError, smtplib.SMTPException) as error:
        if error.errno in NOT_LISTENING:
            raise NoServer(_why(error, server)) from None
        raise _failure(error, server) from None


def _failure(error: Exception, server: MailServer) -> Undelivered:
    """Classify an error. Only the rejection of a mail's content is final."""
    why, code = _why(error, server) + _remedy(error), getattr(error, "smtp_code", 0)
    if is_permanent_smtp(code) and isinstance(error, smtplib.SMTPAuthenticationError):
        return Undelivered(why, retry_after_us=LOGIN_RETRY_US)
    if is_permanent_smtp(code) and isinstance(error, smtplib.SMTPDataError) and code not in LOGIN_REPLIES:
        return Undelivered(why, is_refused=True)
    return smtp_failure(why, code)


def explained(refusals: Refusals, server_name: str) -> str:
    """Build the error message for rejected recipients, grouping the addresses that got the same reply."""
    by_reply: dict[str, list[str]] = {}
    for address, reply in refusals.items():
        by_reply.setdefault(_reply_text(*reply), []).append(address)
    replies = "; to ".join(f"{', '.join(addresses)}: {reply}" for reply, addresses in by_reply.items())
    remedy = SENDER_REMEDY if any(map(_ABOUT_SENDER.search, by_reply)) else ""
    return f"{server_name} refuses mail to {replies}{remedy}"


def is_local(server: MailServer) -> bool:
    """Whether a server runs on this machine."""
    return server.host == "localhost" or is_loopback(server.host)


def _connected(server: MailServer, receiver: Receiver) -> smtplib.SMTP:
    """Connect to the server, using TLS if it is offered.

    For a local server TLS is optional, unless a CA is configured.
    """
    is_optional = is_local(server) and not server.begins_with_tls
    is_required = bool(receiver.ca or (receiver.password and not is_optional))
    context = client_context(ca=receiver.ca) if is_required else _unchecked()
    connection = _greeted(server, context)
    if server.begins_with_tls:
        return connection
    if not connection.has_extn("starttls"):
        if not is_required:
            return connection
        connection.close()
        secret = "password" if receiver.password else "mail"
        raise Undelivered(f"{place(server)} offers no TLS, so the {secret} would be sent unencrypted")
    try:
        connection.starttls(context=context)
    except OSError:
        connection.close()
        if is_required or not is_optional:
            raise
        return _greeted(server, context)
    return connection


def _greeted(server: MailServer, context: ssl.SSLContext) -> smtplib.SMTP:
    if server.begins_with_tls:
        connection: smtplib.SMTP = smtplib.SMTP_SSL(server.host, server.port, timeout=GREETING_SECONDS, context=context)
    else:
        connection = smtplib.SMTP(server.host, server.port, timeout=GREETING_SECONDS)
    try:
        _set_timeout(connection, REPLY_SECONDS)
        connection.ehlo_or_helo_if_needed()
    except BaseException:
        connection.close()
        raise
    return connection


def _set_timeout(connection: smtplib.SMTP, seconds: float) -> None:
    if connection.sock is not None:
        connection.sock.settimeout(seconds)


def _sign_in(connection: smtplib.SMTP, user: str, password: str) -> None:
    """Authenticate at the server. smtplib supports only ASCII credentials, so this function sends others itself, in
    UTF-8."""
    if user.isascii() and password.isascii():
        connection.login(user, password)
        return
    connection.ehlo_or_helo_if_needed()  # STARTTLS clears the server's features
    offered = connection.esmtp_features.get("auth", "").upper().split()
    responses = {"PLAIN": [f"\0{user}\0{password}"], "LOGIN": [user, password]}
    method = next((name for name in responses if name in offered), None)
    if method is None:
        raise smtplib.SMTPNotSupportedError("a user or password outside ASCII needs AUTH PLAIN or AUTH LOGIN")
    code, text = connection.docmd("AUTH", method)
    for response in responses[method]:
        if code == AUTH_CONTINUE:
            code, text = connection.docmd(b64encode(response.encode()).decode())
    if code != AUTH_ACCEPTED:
        raise smtplib.SMTPAuthenticationError(code, text)


def _unchecked() -> ssl.SSLContext:
    """Return a TLS context without certificate verification, for mail without a password or CA.

    Mail servers do not verify each other's certificates either.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def place(server: MailServer) -> str:
    """Format a server as `host:port`."""
    return f"{server.host}:{server.port}"


def _remedy(error: Exception) -> str:
    """Return the remedy to append to an SMTP error message, or ""."""
    if isinstance(error, smtplib.SMTPResponseException) and error.smtp_code == AUTH_REQUIRED:
        return "; give a user in --server, and a password with --password-file"
    is_sender = isinstance(error, smtplib.SMTPSenderRefused) and error.smtp_code not in NOT_ABOUT_SENDER
    if is_sender or (isinstance(error, smtplib.SMTPDataError) and _ABOUT_SENDER.search(str(error))):
        return SENDER_REMEDY
    return ""


def _why(error: Exception, server: MailServer) -> str:
    name = place(server)
    match error:
        case smtplib.SMTPAuthenticationError():
            return f"{name} does not accept the user and the password: {_reply_text(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPSenderRefused():
            return f"{name} refuses mail from {error.sender}: {_reply_text(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPResponseException():
            return f"{name} refuses the mail: {_reply_text(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPNotSupportedError():
            return f"{name} cannot do what this mail needs: {one_line(str(error))}"
        case socket.gaierror():
            return f"cannot resolve {server.host}: {error.strerror}"
        case ConnectionRefusedError():
            return f"no mail server is listening at {name}"
        case _ if isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError):
            return f"the connection to {name} timed out; check the port, and whether it needs smtps://"
        case ssl.SSLError():
            return tls.explained(error, name)
        case OSError() if error.strerror:
            return f"{name} cannot be reached: {error.strerror}"
        case _:
            return f"{name} closed the connection unexpectedly"


def _reply_text(code: int, text: bytes | str) -> str:
    shown = text.decode("utf-8", "replace") if isinstance(text, bytes) else text
    return one_line(f"{code} {shown}")
