"""The short wait of a sole voter for a learner's copy of each entry."""

from __future__ import annotations

from collections import deque

LEARNER_TIMEOUT_US = 50_000
"""How long a sole voter waits for a learner's copy of an entry. The network and an fsync take a few milliseconds, and
users do not notice 50 ms on a write."""

MISSES_MAX = 2
"""After this many consecutive timeouts, the voter stops waiting until a learner has caught up."""


class SecondCopy:
    """Delays the commits of a sole voter briefly, so that a learner (a non-voting replica) has a second copy of each
    entry."""

    def __init__(self) -> None:
        self._misses = MISSES_MAX
        self._waiting: deque[tuple[int, int]] = deque()
        """(index, deadline): the entries up to the index are durable locally, and wait for a learner until the
        deadline."""
        self._done = 0
        """The entries up to this index no longer wait for a learner."""

    def forget(self) -> None:
        """Stop waiting for learners until one has caught up with the log."""
        self._misses = MISSES_MAX
        self._waiting.clear()

    def next_wakeup(self) -> int | None:
        """Return when the oldest wait for a learner times out."""
        return self._waiting[0][1] if self._waiting else None

    def advance(self, durable: int, learner: int, last: int, now_boot_us: int) -> int:
        """Return the highest log index that may be committed now.

        An entry must be on this agent's disk. A learner must have it too, unless the wait for a learner has timed out.
        `durable` is the last index on this agent's disk, `learner` the highest index that an online learner has, and
        `last` the last index of the log.
        """
        if learner >= last:
            self._misses = 0
        if self._misses < MISSES_MAX:
            self._await(durable, learner, now_boot_us)
        if self._misses >= MISSES_MAX:
            self.forget()
            return durable
        return min(durable, max(learner, self._done))

    def _await(self, durable: int, learner: int, now_boot_us: int) -> None:
        asked = self._waiting[-1][0] if self._waiting else self._done
        if durable > max(learner, asked):
            self._waiting.append((durable, now_boot_us + LEARNER_TIMEOUT_US))
        while self._waiting and self._waiting[0][0] <= learner:
            self._waiting.popleft()
            self._misses = 0
        while self._waiting and self._waiting[0][1] <= now_boot_us:
            self._done, _ = self._waiting.popleft()
            self._misses += 1
