"""Limits the clients that follow an output. Each keeps a connection and about 20 kB, and makes the agent poll."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from meshcron.errors import NoEvents

FOLLOWERS_MAX = 500
"""If all of them disconnect at once, that takes the event loop about 40 ms."""


class Followers:
    """Counts the open output streams of an agent."""

    def __init__(self) -> None:
        self.count = 0
        self.count_max = FOLLOWERS_MAX

    @contextmanager
    def admit(self) -> Iterator[None]:
        """Counts one stream during the block. Raises NoEvents if there are too many."""
        if self.count >= self.count_max:
            why = f"{self.count} clients already follow an output at this agent"
            raise NoEvents(why, "connect to another agent, or poll with piece=true instead")
        self.count += 1
        try:
            yield
        finally:
            self.count -= 1
