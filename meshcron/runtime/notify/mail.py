"""Composes notification mail, and sends it once to each recipient."""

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

import structlog
from msgspec import Struct

from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.moments import moment_of
from meshcron.domain.notices import Message, Receiver
from meshcron.errors import InvalidRequest
from meshcron.runtime.notify import Undelivered, is_permanent_smtp, sendmail, smtp
from meshcron.runtime.notify.draft import Draft
from meshcron.text.receivers import Recipient, mail_server, recipients

SECONDS_MAX = 480.0
"""The timeout for sending one mail. The leader retries after 10 minutes without a result."""

UNFINISHED_MAX = 200
"""Maximum number of partially delivered mails that are tracked for a retry."""

UNFINISHED_US = 24 * HOUR_US
"""How long a partially delivered mail is tracked."""

MAILNAME = Path("/etc/mailname")
"""The file in which Debian stores a machine's mail domain."""

_QUALIFIED = re.compile(r"([a-z0-9-]+\.)+(?!(local|localdomain|arpa)$)[a-z][a-z0-9-]*", re.IGNORECASE)


log = structlog.get_logger("meshcron")


class _Progress(Struct):
    """The delivery state of one mail: which recipients have been accepted or permanently rejected."""

    draft: Draft
    wall_us: int
    accepted: set[str] = set()
    rejected: smtp.Refusals = {}
    """The server's replies for the permanently rejected recipients."""


class _Submission(NamedTuple):
    """The result of one attempt to send a mail."""

    addresses: list[str]
    """The addresses that were tried."""
    refusals: smtp.Refusals
    server_name: str


class Mailer:
    """Sends this agent's notification mail.

    A server may accept some recipients and temporarily reject others. The mailer remembers who was accepted, so that a
    retry does not send them a duplicate. That state is only in memory: after a leader change, they get the mail again
    with the same `Message-ID`.
    """

    def __init__(self, agent: str, wall_clock_us: Callable[[], int]) -> None:
        self._agent = agent
        self._wall_clock_us = wall_clock_us
        self._unfinished: dict[str, _Progress] = {}
        """The partially delivered mails by message ID, oldest first."""

    async def send(self, receiver: Receiver, draft: Draft) -> None:
        """Send a message as mail, and return when it is accepted for every recipient. Raises Undelivered."""
        message, now_us = draft.message, self._wall_clock_us()
        recent = [
            (id_, progress) for id_, progress in self._unfinished.items() if now_us < progress.wall_us + UNFINISHED_US
        ]
        self._unfinished = dict(recent[-UNFINISHED_MAX:])
        progress = self._unfinished.get(message.id) or _Progress(draft, now_us)
        progress.draft = draft
        try:
            async with asyncio.timeout(SECONDS_MAX):
                await self._catch_up(receiver, message)
                await self._send(receiver, progress)
        except TimeoutError:
            server = smtp.place(mail_server(receiver.server))
            raise Undelivered(f"sending the mail to {server} timed out after {SECONDS_MAX:g} s") from None

    async def _catch_up(self, receiver: Receiver, message: Message) -> None:
        """Retry earlier mails with the same receiver and addresses as `message` that reached only some of their
        recipients.

        Stops at the first temporary failure.
        """
        if message.notices[0].event == "test":
            return  # a test may run at the same time as a retry
        for progress in list(self._unfinished.values()):
            old = progress.draft.message
            if old.id == message.id or (old.receiver, old.to) != (message.receiver, message.to):
                continue
            try:
                await self._send(receiver, progress)
            except Undelivered as error:
                log.warning("a deferred mail was not sent", receiver=old.receiver, id=old.id, why=str(error))
                if not error.result.is_final:
                    return
                self._unfinished.pop(old.id, None)

    async def _send(self, receiver: Receiver, progress: _Progress) -> None:
        message = progress.draft.message
        done = {*progress.accepted, *progress.rejected}

        pending, refusals, server_name = await _in_thread(lambda: self._hand_over(receiver, progress, done))
        progress.accepted.update(address for address in pending if address not in refusals)
        progress.rejected |= {address: reply for address, reply in refusals.items() if is_permanent_smtp(reply[0])}
        is_deferred = bool(refusals.keys() - progress.rejected.keys())
        if is_deferred and progress.accepted and message.notices[0].event != "test":
            self._unfinished[message.id] = progress
        else:
            self._unfinished.pop(message.id, None)
        if refusals := progress.rejected | refusals:
            error = smtp.explained(refusals, server_name)
            if not progress.accepted:
                raise Undelivered(error, is_refused=not is_deferred)
            raise Undelivered(f"{error}; the other recipients got it", is_final=not is_deferred, is_partial=is_deferred)

    def _hand_over(self, receiver: Receiver, progress: _Progress, done: set[str]) -> _Submission:
        """Submit the mail by SMTP, falling back to sendmail."""
        message, server = progress.draft.message, mail_server(receiver.server)
        try:
            given = recipients(message.to or receiver.to)
            qualified = [with_domain(recipient, is_local_server=smtp.is_local(server)) for recipient in given]
            mail = _written(receiver, progress, qualified, self._agent)
        except (InvalidRequest, MessageError, ValueError) as error:
            raise Undelivered(f"the mail has an invalid address: {error}", is_final=True) from None
        pending = [recipient.address for recipient in qualified if recipient.address not in done]
        try:
            refusals = smtp.hand_over(mail, pending, receiver) if pending else {}
            return _Submission(pending, refusals, smtp.place(server))
        except smtp.NoServer as error:
            if receiver.server:
                raise
            if (program := sendmail.find()) is None:
                remedy = "install one, or name a mail server with --server"
                raise Undelivered(f"{error}, and there is no sendmail program; {remedy}") from None

        # sendmail gets the addresses as they were given, because its aliases know `root` without a domain.
        pairs = zip(given, qualified, strict=True)
        full_addresses = {typed.address: full.address for typed, full in pairs if full.address in pending}
        refusals = sendmail.hand_over(
            program, mail, list(full_addresses), receiver.sender, others_have_it=bool(progress.accepted)
        )
        refusals = {full_addresses[address]: reply for address, reply in refusals.items()}
        return _Submission(pending, refusals, f"the relay of {program}")


def _written(receiver: Receiver, progress: _Progress, to: list[Recipient], agent: str) -> EmailMessage:
    """Compose the mail. A retry has the same `Message-ID`, whichever agent sends it."""
    message, rendered, user = progress.draft.message, progress.draft.render(), mail_server(receiver.server).user
    known = receiver.sender or (user if "@" in user else "")
    mail = addressed(known or default_sender(user, [recipient.address for recipient in to], agent), to)
    mail["Subject"] = rendered.title
    mail["Date"] = format_datetime(moment_of(progress.wall_us // SECOND_US))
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


def with_domain(recipient: Recipient, *, is_local_server: bool) -> Recipient:
    """Add a domain to a recipient that is a bare user name, such as `root`, as SMTP requires. May block on DNS."""
    if "@" in recipient.address:
        return recipient
    domain = "" if is_local_server else machine_domain()
    return Recipient(recipient.name, f"{recipient.address}@{domain or 'localhost'}")
