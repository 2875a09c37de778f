"""Hands mail to a mail server (SMTP)."""

from __future__ import annotations

import asyncio
import re
import smtplib
import socket
import ssl
import threading
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from email.errors import MessageError
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import format_datetime

import structlog

from meshcron.domain.model import SECOND_US
from meshcron.domain.notices import Message, Receiver
from meshcron.runtime.notify import Undelivered, is_permanent_smtp
from meshcron.runtime.notify.mail_addresses import default_sender
from meshcron.runtime.notify.text import Letter, one_line
from meshcron.text.receivers import MailServer, mail_server
from meshcron.text.values import is_loopback

SILENCE_SECONDS = 15.0
"""How long a mail server may say nothing: some wait several seconds before their greeting, which keeps spam away."""

SECONDS_MAX = 60.0
"""The timeout for sending one mail."""

AUTH_CONTINUE = 334
AUTH_ACCEPTED = 235
"""The reply codes of AUTH: the server wants the next answer, or has signed the user in."""

NOT_ABOUT_SENDER = frozenset({421, 452, 530, 552})
"""Replies to MAIL with another cause: the server is closing or full, wants a login, or finds the mail too large."""

log = structlog.get_logger("meshcron")


async def send_mail(receiver: Receiver, message: Message, letter: Letter, agent: str, wall_us: int) -> None:
    """Send a message as mail, and return when the mail server has it. Raises Undelivered."""
    server = mail_server(receiver.server)

    def send() -> None:
        _hand_over(written(receiver, message, letter, server, agent, wall_us), server, receiver.password)

    try:
        async with asyncio.timeout(SECONDS_MAX):
            await _in_thread(send)
    except TimeoutError:
        raise Undelivered(f"{_place(server)} did not take the mail within {SECONDS_MAX:g} s") from None


def written(
    receiver: Receiver, message: Message, letter: Letter, server: MailServer, agent: str, wall_us: int
) -> EmailMessage:
    """The mail. A repeated try has the same `Message-ID`, whichever agent makes it. Raises Undelivered."""
    known = receiver.sender or (server.user if "@" in server.user else "")
    recipients = [one.strip() for one in (message.to or receiver.to).split(",") if one.strip()]
    mail = EmailMessage()
    try:
        mail["From"] = Address("meshcron", addr_spec=known or default_sender(server.user, recipients, agent))
        mail["To"] = [Address(addr_spec=one) for one in recipients]
    except (MessageError, ValueError) as error:
        raise Undelivered(f"the mail has an invalid address: {error}") from None
    mail["Subject"] = letter.title
    mail["Date"] = format_datetime(datetime.fromtimestamp(wall_us // SECOND_US, UTC))
    mail["Message-ID"] = f"<{message.id}@{known.rpartition('@')[2] or 'meshcron'}>"
    mail["Auto-Submitted"] = "auto-generated"  # suppresses out-of-office replies
    mail.set_content(letter.text)
    return mail


async def _in_thread(work: Callable[[], None]) -> None:
    """Run blocking work in a daemon thread, so that a stopping agent does not wait for a silent mail server."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[Exception | None] = loop.create_future()

    def tell(error: Exception | None) -> None:
        if not done.done():
            done.set_result(error)

    def run() -> None:
        error = None
        try:
            work()
        except Exception as found:  # noqa: BLE001 - it is raised again on the loop
            error = found
        if not loop.is_closed():
            loop.call_soon_threadsafe(tell, error)

    threading.Thread(target=run, name="mail", daemon=True).start()
    if (error := await done) is not None:
        raise error


def _hand_over(mail: EmailMessage, server: MailServer, password: str) -> None:
    try:
        with _connected(server, password) as connection:
            refused = connection.send_message(mail)
    except (OSError, smtplib.SMTPException) as error:
        raise Undelivered(_why(error, server) + _remedy(error), is_refused=_is_permanent(error)) from None
    if refused:  # no retry: the other addresses would get the mail twice
        log.warning("a mail server has refused some addresses", server=_place(server), addresses=sorted(refused))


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
    raise Undelivered(f"{_place(server)} offers no TLS, so others could read the password on its way")


def _tls(*, checked: bool) -> ssl.SSLContext:
    """A TLS context. Mail servers do not check each other's certificates, but a password needs that check."""
    context = ssl.create_default_context()
    if not checked:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _place(server: MailServer) -> str:
    return f"{server.host}:{server.port}"


def _remedy(error: Exception) -> str:
    """What to do about an error. Servers refuse a sender at any step, and only their text shows it."""
    is_sender = isinstance(error, smtplib.SMTPSenderRefused) and error.smtp_code not in NOT_ABOUT_SENDER
    is_reply = isinstance(error, smtplib.SMTPRecipientsRefused | smtplib.SMTPDataError)
    if is_sender or (is_reply and re.search(r"sender|from address", str(error), re.IGNORECASE)):
        return "; set another sender with --from"
    return ""


def _is_permanent(error: Exception) -> bool:
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        return all(is_permanent_smtp(code) for code, _ in error.recipients.values())
    return isinstance(error, smtplib.SMTPResponseException) and is_permanent_smtp(error.smtp_code)


def _why(error: Exception, server: MailServer) -> str:
    place = _place(server)
    match error:
        case smtplib.SMTPAuthenticationError():
            return f"{place} does not accept the user and the password: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPRecipientsRefused():
            address, (code, text) = next(iter(error.recipients.items()))
            return f"{place} refuses mail to {address}: {_said(code, text)}"
        case smtplib.SMTPSenderRefused():
            return f"{place} refuses mail from {error.sender}: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPResponseException():
            return f"{place} refuses the mail: {_said(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPNotSupportedError():
            return f"{place} cannot do what this mail needs: {one_line(str(error))}"
        case socket.gaierror():
            return f"the name {server.host} cannot be looked up: {error.strerror}"
        case ConnectionRefusedError():
            return f"no mail server answers at {place}"
        case _ if isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError):
            return f"{place} said nothing for {SILENCE_SECONDS:g} s"
        case ssl.SSLCertVerificationError():
            return f"the certificate of {place} is not valid: {error.verify_message}"
        case ssl.SSLError():
            return f"{place} does not speak TLS: {error.reason}"
        case OSError() if error.strerror:
            return f"{place} cannot be reached: {error.strerror}"
        case _:
            return f"{place} broke off the connection"


def _said(code: int, text: bytes | str) -> str:
    shown = text.decode("utf-8", "replace") if isinstance(text, bytes) else text
    return one_line(f"{code} {shown}")
