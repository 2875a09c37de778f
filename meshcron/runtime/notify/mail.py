"""Composes notification mail, and submits it by SMTP or through sendmail."""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from email.errors import MessageError
from email.message import EmailMessage
from email.utils import format_datetime
from pathlib import Path
from typing import NamedTuple
lazy from email import policy
lazy from email.headerregistry import Address

from meshcron.domain.constants import SECOND_US
from meshcron.domain.moments import moment_of
from meshcron.domain.notices import Receiver
from meshcron.errors import InvalidRequest
from meshcron.runtime.notify import Undelivered, is_permanent_smtp, sendmail, smtp
from meshcron.runtime.notify.draft import Draft
from meshcron.text.receivers import Recipient, mail_server, recipients

SECONDS_MAX = 480.0
"""The timeout for sending one mail. The leader retries after 10 minutes without a result."""

MAILNAME = Path("/etc/mailname")
"""The file in which Debian stores a machine's mail domain."""

_QUALIFIED = re.compile(r"([a-z0-9-]+\.)+(?!(local|localdomain|arpa)$)[a-z][a-z0-9-]*", re.IGNORECASE)


class _Submission(NamedTuple):
    """The result of one attempt to send a mail."""

    addresses: dict[str, str]
    """Each recipient's address as it was given, by its address with a domain."""
    refusals: smtp.Refusals
    server_name: str


async def send_mail(receiver: Receiver, draft: Draft, agent: str, wall_us: int) -> None:
    """Send a message as mail, and return when it is accepted for every recipient. Raises Undelivered."""
    try:
        async with asyncio.timeout(SECONDS_MAX):
            addresses, refusals, server_name = await _in_thread(lambda: _hand_over(receiver, draft, agent, wall_us))
    except TimeoutError:
        server = smtp.place(mail_server(receiver.server))
        raise Undelivered(f"sending the mail to {server} timed out after {SECONDS_MAX:g} s") from None
    if not refusals:
        return
    error = smtp.explained(refusals, server_name)
    deferred = tuple(addresses[address] for address, (code, _) in refusals.items() if not is_permanent_smtp(code))
    if len(refusals) < len(addresses):
        is_final = len(deferred) < len(refusals)
        raise Undelivered(f"{error}; the other recipients got it", is_final=is_final, deferred=deferred)
    # The mail follows a correction of the receiver's own address, but not that of an owner's address.
    raise Undelivered(error, is_final=bool(draft.message.to) and not deferred)


def _hand_over(receiver: Receiver, draft: Draft, agent: str, wall_us: int) -> _Submission:
    """Submit the mail by SMTP, falling back to sendmail."""
    server = mail_server(receiver.server)
    try:
        given = list(map(_with_ascii_domain, recipients(draft.message.to or receiver.to)))
        qualified = [with_domain(recipient, is_local_server=smtp.is_local(server)) for recipient in given]
        mail = _written(receiver, draft, qualified, agent, wall_us)
    except (InvalidRequest, MessageError, ValueError) as error:
        raise Undelivered(f"the mail has an invalid address: {error}", is_final=True) from None
    addresses = {full.address: typed.address for typed, full in zip(given, qualified, strict=True)}
    try:
        return _Submission(addresses, smtp.hand_over(mail, list(addresses), receiver), smtp.place(server))
    except smtp.NoServer as error:
        if receiver.server:
            raise
        if (program := sendmail.find()) is None:
            remedy = "install one, or name a mail server with --server"
            raise Undelivered(f"{error}, and there is no sendmail program; {remedy}") from None

    # sendmail gets the addresses as they were given, because its aliases know `root` without a domain.
    refusals = sendmail.hand_over(program, mail, list(addresses.values()), receiver.sender)
    refusals = {full: refusals[typed] for full, typed in addresses.items() if typed in refusals}
    return _Submission(addresses, refusals, f"the relay of {program}")


def _written(receiver: Receiver, draft: Draft, to: list[Recipient], agent: str, wall_us: int) -> EmailMessage:
    """Compose the mail. A retry has the same `Message-ID`, whichever agent sends it."""
    message, rendered, user = draft.message, draft.render(), mail_server(receiver.server).user
    known = receiver.sender or (user if "@" in user else "")
    mail = addressed(known or default_sender(user, [recipient.address for recipient in to], agent), to)
    mail["Subject"] = rendered.title
    mail["Date"] = format_datetime(moment_of(wall_us // SECOND_US))
    mail["Message-ID"] = f"<{message.id}@{known.rpartition('@')[2] or 'meshcron'}>"
    mail["Auto-Submitted"] = "auto-generated"  # suppresses out-of-office replies
    mail.set_content(rendered.text)
    return mail


def addressed(sender: str, to: Sequence[Recipient]) -> EmailMessage:
    """A mail with only the headers From and To. Raises MessageError and ValueError.

    An address outside ASCII has no encoded form, so it needs headers in UTF-8.
    """
    is_ascii = sender.isascii() and all(recipient.address.isascii() for recipient in to)
    mail = EmailMessage(policy.default.clone(utf8=not is_ascii))
    mail["From"] = _header_address("meshcron", sender)
    mail["To"] = [_header_address(recipient.name, recipient.address) for recipient in to]
    return mail


def _header_address(name: str, address: str) -> Address:
    """An address for a header of a mail. Raises MessageError and ValueError."""
    try:
        return Address(name, addr_spec=address)
    except AttributeError, IndexError:  # Python's parser fails in this way on some, such as `ops@[10.0.0.1`
        raise ValueError(f"{address!r} is malformed") from None


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Run blocking work in a daemon thread, so that a stopping agent does not wait for an unresponsive mail server."""
    done: Future[T] = Future()

    def run() -> None:
        if done.set_running_or_notify_cancel():
            try:
                done.set_result(work())
            except Exception as error:  # noqa: BLE001 - it is raised again on the loop
                done.set_exception(error)

    threading.Thread(target=run, name="mail", daemon=True).start()
    return await asyncio.wrap_future(done)


def machine_domain() -> str:
    """Return this machine's fully qualified mail domain, or "" if it has none. May block on DNS."""
    with suppress(OSError, ValueError):
        if _QUALIFIED.fullmatch(name := MAILNAME.read_text(encoding="ascii").strip()):
            return name
    name = socket.getfqdn()
    return name if _QUALIFIED.fullmatch(name) else ""


def default_sender(user: str, recipients: Sequence[str], agent: str) -> str:
    """Choose the From address for a receiver that configures none. `user` is the SMTP login. May block on DNS."""
    parts = [recipient.rpartition("@") for recipient in recipients]
    qualified = [(name, domain) for name, _, domain in parts if name and _QUALIFIED.fullmatch(domain)]
    for name, domain in qualified:
        if name == user:
            return f"{name}@{domain}"
    return f"meshcron@{machine_domain() or (qualified[0][1] if qualified else agent)}"


def _with_ascii_domain(recipient: Recipient) -> Recipient:
    """Encode an international domain. Otherwise a relay without SMTPUTF8 refuses the mail for all its recipients."""
    user, at, domain = recipient.address.rpartition("@")
    with suppress(UnicodeError):
        encoded = domain.encode("idna")
        if at and encoded.decode("idna") == domain.lower():  # this codec would turn `ß` into `ss`, another domain
            return Recipient(recipient.name, f"{user}@{encoded.decode()}")
    return recipient


def with_domain(recipient: Recipient, *, is_local_server: bool) -> Recipient:
    """Add a domain to a recipient that is a bare user name, such as `root`, as SMTP requires. May block on DNS."""
    if "@" in recipient.address:
        return recipient
    domain = "" if is_local_server else machine_domain()
    return Recipient(recipient.name, f"{recipient.address}@{domain or 'localhost'}")
