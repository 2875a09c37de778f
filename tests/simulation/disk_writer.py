"""Simulates the thread that commits an agent's rows: group commits, slow disks, and crashes after a commit."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from meshcron.core import events
from meshcron.domain.constants import SECOND_US

if TYPE_CHECKING:
    from tests.simulation.host import Host

SLOW_COMMIT_US = 50_000
"""35: a commit that takes this long excuses a late start."""


class DiskWriter:
    """The pending writes of one agent process. They are lost with the process."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._world = host.world
        self.unwritten: list[tuple[int, Callable[[], None]]] = []
        self.writing = False

    def persist(self, n: int, write: Callable[[], None]) -> None:
        """Queue a write. There is one writer, and all that is queued during a commit forms its next group."""
        self.unwritten.append((n, write))
        if not self.writing:
            self._commit()

    def _commit(self) -> None:
        host, world = self._host, self._world
        group, self.unwritten = self.unwritten, []
        self.writing = True
        delay = world.random.choice(host.commit_us)
        if host.slow_disk:
            delay = world.random.choice((50_000, 400_000, 1_500_000))
        if host.hanging_disk:
            delay = world.random.randrange(2 * SECOND_US, 5 * SECOND_US)
        if delay >= SLOW_COMMIT_US:
            world.local.disturb(host, delay)

        def durable() -> None:
            self.writing = False
            for _, write in group:
                write()
            if world.crash_chance and world.random.random() < world.crash_chance:
                host.crash()  # the rows are durable, but the agent dies before it learns that
                return
            if self.unwritten:
                self._commit()
            host.give(events.Persisted(group[-1][0]))

        host.later(delay, durable)
