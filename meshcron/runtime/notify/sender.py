"""Sends one message to one receiver of any kind."""

from __future__ import annotations

from collections.abc import Callable, Collection

import structlog

from meshcron.domain.notices import Message, Receiver
from meshcron.errors import InvalidRequest
from meshcron.runtime.notify import Undelivered
from meshcron.runtime.notify.http_client import HttpClient
from meshcron.runtime.notify.mail import send_mail
from meshcron.runtime.notify.text import Words
from meshcron.runtime.notify.through_apprise import send_through_apprise
from meshcron.runtime.notify.webhook import send_ping, send_webhook
from meshcron.runtime.tasks import Tasks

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
    ) -> None:
        """`agent`: this agent's name.

        `page`: the public URL of its web page, "" = none. `listed`: loopback and link-local networks that webhooks may
        reach.
        """
        self._agent = agent
        self._words = Words(page)
        self._http = HttpClient(listed)
        self._wall_clock_us = wall_clock_us
        self._tasks = tasks

    def begin(self, message: Message, receiver: Receiver, told: Callable[[str], None]) -> None:
        """Send in the background. `told` is called once with the reason of a failure, or "" on success."""

        async def send() -> None:
            told(await self.send(message, receiver))

        self._tasks.start(f"notification to {message.receiver}", send())

    async def send(self, message: Message, receiver: Receiver) -> str:
        """Send a message once. Returns why the receiver did not take it; "" = it took it."""
        try:
            await self._send(message, receiver)
        except (Undelivered, InvalidRequest) as error:
            why = str(error)
        except Exception:
            log.exception("a notification failed", receiver=message.receiver)
            why = f"{self._agent} had an internal error; its log has the reason"
        else:
            log.info("a notification was sent", receiver=message.receiver, id=message.id)
            return ""
        log.warning("a notification was not sent", receiver=message.receiver, id=message.id, why=why)
        return why

    async def _send(self, message: Message, receiver: Receiver) -> None:
        letter = self._words.letter(message, receiver.timezone)
        match receiver.kind:
            case "mail":
                await send_mail(receiver, message, letter, self._agent, self._wall_clock_us())
            case "webhook":
                url, now_us = self._words.url, self._wall_clock_us()
                await send_webhook(self._http, receiver, message, letter, url, now_us)
            case "ping":
                await send_ping(self._http, receiver, message, letter)
            case "apprise":
                await send_through_apprise(receiver, letter)
