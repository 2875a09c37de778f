"""Sends messages to every service that the library Apprise knows.

Apprise runs in a process of its own, with this file as its program: Apprise blocks, needs 40 MiB, and can be ended
there when a service is silent. The URL, which holds passwords, goes to that process by standard input.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import sys
from contextlib import suppress

from meshcron.domain.notices import Receiver
from meshcron.runtime.notify import Undelivered
from meshcron.runtime.notify.text import Letter, one_line

SECONDS_MAX = 30.0
"""The timeout for starting the process and sending the message."""

NOT_INSTALLED = f"Apprise is not installed on this machine. Try: {sys.executable} -m pip install apprise"

UNKNOWN_URL = "Apprise does not know this kind of URL"


async def send_through_apprise(receiver: Receiver, letter: Letter) -> None:
    """Send a message, and return when the service has accepted it. Raises Undelivered."""
    asked = json.dumps({"url": receiver.to, "title": letter.title, "text": letter.text}).encode()
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", __name__),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        async with asyncio.timeout(SECONDS_MAX):
            answer, _ = await process.communicate(asked)
    except TimeoutError:
        raise Undelivered(f"the service did not answer within {SECONDS_MAX:g} s") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise Undelivered("Apprise broke off")
    if said := answer.decode("utf-8", "replace"):
        raise Undelivered(one_line(said))


def _send(url: str, title: str, text: str) -> str:
    """Why the service did not take the message; "" = it did."""
    try:
        apprise = importlib.import_module("apprise")
    except ModuleNotFoundError:
        return NOT_INSTALLED
    sender = apprise.Apprise()
    if not sender.add(url):
        return UNKNOWN_URL
    with apprise.LogCapture(level=apprise.logging.WARNING, fmt="%(message)s") as told:
        taken = sender.notify(title=title, body=text)
        said = told.getvalue().strip()
    return "" if taken else said or "the service did not take the message"


if __name__ == "__main__":
    given = json.load(sys.stdin)
    sys.stdout.write(_send(given["url"], given["title"], given["text"]))
