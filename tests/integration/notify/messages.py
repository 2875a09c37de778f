"""A sample notification about a failed backup, and a function that sends it."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import Message, Notice, Receiver, SendResult
from meshcron.runtime.notify.sender import Sender
from meshcron.runtime.tasks import Tasks

LOOPBACK = ("127.0.0.0/8", "::1")

NOW_US = 1_893_456_000 * SECOND_US
"""2030-01-01T00:00:00Z."""

FAILED = Notice(
    event="failure",
    job="backup",
    at_wall_us=NOW_US,
    run_id="r1",
    execution_id="x1",
    agent="db1",
    status="failed",
    exit_code=2,
    started_wall_us=NOW_US,
    finished_wall_us=NOW_US + 80 * SECOND_US,
    output_tail="connecting\npg_dump: Verbindung verweigert: Münster\n",
    last_success_wall_us=NOW_US - 86_400 * SECOND_US,
)

MESSAGE = Message(id="m1", receiver="ops", notices=(FAILED,))


def sender(listed: Collection[str] = LOOPBACK) -> Sender:
    """The sender of an agent named `one`."""
    return Sender(
        agent="one", page=lambda: "http://one.lan:8080", listed=listed, wall_clock_us=lambda: NOW_US, tasks=Tasks()
    )


def send(receiver: Receiver, *, listed: Collection[str] = LOOPBACK, **changes: Any) -> str:
    """Send MESSAGE with `changes` to this receiver once, and return the error."""
    return asyncio.run(sender(listed).send(replace(MESSAGE, **changes), receiver))


def attempt(receiver: Receiver, **changes: Any) -> SendResult:
    """Deliver MESSAGE with `changes` as the leader does."""
    return asyncio.run(sender().deliver(replace(MESSAGE, **changes), receiver))
