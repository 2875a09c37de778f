"""A sample notification about a failed backup, and a function that sends it."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from meshcron.domain.model import SECOND_US
from meshcron.domain.notices import Message, Notice, Receiver
from meshcron.runtime.notify.sender import Sender
from meshcron.runtime.tasks import Tasks

NOW_US = 1_893_456_000 * SECOND_US
"""2030-01-01T00:00:00Z."""

FAILED = Notice(
    occasion="failure",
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


def send(receiver: Receiver, *, listed: Collection[str] = ("127.0.0.0/8", "::1"), **changes: Any) -> str:
    """Send MESSAGE with `changes` to this receiver, and return the sender's result."""

    async def story() -> str:
        tasks = Tasks()
        sender = Sender(
            agent="one", page=lambda: "http://one.lan:8080", listed=listed, wall_clock_us=lambda: NOW_US, tasks=tasks
        )
        return await sender.send(replace(MESSAGE, **changes), receiver)

    return asyncio.run(story())
