"""Sends a notification through the channel that matches the receiver's type."""

from __future__ import annotations

from collections.abc import Callable, Collection

import structlog
from msgspec.structs import replace

from meshcron.domain.notices import Message, Receiver, SendResult
from meshcron.errors import Conflict, InvalidRequest
from meshcron.runtime.notify import Undelivered
from meshcron.runtime.notify.draft import Draft
from meshcron.runtime.notify.http_client import HttpClient
from meshcron.runtime.notify.mail import send_mail
from meshcron.runtime.notify.through_apprise import send_through_apprise
from meshcron.runtime.notify.webhook import send_ping, send_webhook
from meshcron.runtime.tasks import Tasks

Decrypt = Callable[[str, Receiver], Receiver]
"""A function that takes a receiver's name and stored form, and returns it with decrypted credentials.

Raises Conflict.
"""

log = structlog.get_logger("meshcron")


class Sender:
    """Sends the notifications of this agent."""

    def __init__(
        self,
        *,
        agent: str,
        page: Callable[[], str],
        listed: Collection[str],
        wall_clock_us: Callable[[], int],
        tasks: Tasks,
        decrypt: Decrypt = lambda _, receiver: receiver,
    ) -> None:
        """`agent` is this agent's name.

        `page` returns the public URL of the web UI, or "". `listed` are the loopback and link-local networks that
        webhooks may connect to.
        """
        self._agent = agent
        self._page = page
        self._http = HttpClient(listed, wall_clock_us)
        self._wall_clock_us = wall_clock_us
        self._tasks = tasks
        self._decrypt = decrypt

    def begin(self, message: Message, receiver: Receiver, done: Callable[[SendResult], None]) -> None:
        """Deliver a message in the background. `done` is called once."""

        async def deliver() -> None:
            done(await self.deliver(message, receiver))

        self._tasks.start(f"notification to {message.receiver}", deliver())

    async def deliver(self, message: Message, receiver: Receiver) -> SendResult:
        """Send a message. If the receiver rejects it permanently, try once more with only the title."""
        draft = Draft(message, self._page(), receiver.timezone)
        failure = await self._attempt(draft, receiver)
        if failure is None:
            return SendResult()
        if failure.may_be_refused and await self._attempt(replace(draft, is_title_only=True), receiver) is None:
            error = f"{failure}; only the title was delivered"
            return replace(failure.result, error=error, is_final=True, is_title_delivered=True)
        return failure.result

    async def send(self, message: Message, receiver: Receiver) -> str:
        """Send a message with a single attempt, as a test notification does.

        Returns the error, or "" if the receiver accepted the message.
        """
        return str(await self._attempt(Draft(message, self._page(), receiver.timezone), receiver) or "")

    async def _attempt(self, draft: Draft, receiver: Receiver) -> Undelivered | None:
        message = draft.message
        try:
            await self._send(draft, self._decrypt(message.receiver, receiver))
        except Undelivered as error:
            failure = error
        except (InvalidRequest, Conflict) as error:
            failure = Undelivered(str(error))
        except Exception:
            log.exception("a notification failed", receiver=message.receiver)
            failure = Undelivered(f"{self._agent} had an internal error; its log has the reason")
        else:
            log.info("a notification was sent", receiver=message.receiver, id=message.id)
            return None
        log.warning("a notification was not sent", receiver=message.receiver, id=message.id, why=str(failure))
        return failure

    async def _send(self, draft: Draft, receiver: Receiver) -> None:
        match receiver.kind:
            case "mail":
                await send_mail(receiver, draft, self._agent, self._wall_clock_us())
            case "webhook":
                await send_webhook(self._http, receiver, draft, self._wall_clock_us())
            case "ping":
                await send_ping(self._http, receiver, draft)
            case "apprise":
                await send_through_apprise(receiver, draft)
