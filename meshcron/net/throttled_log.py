"""Log lines that a peer can cause, at most one a minute of a kind and sender: nobody fills our disk from outside."""

from __future__ import annotations

from collections.abc import Callable

import structlog

SILENCE_SECONDS = 60.0

REMEMBERED_MAX = 1000
"""Senders remembered, beyond which all share one line: at a gate anybody may be a sender."""

OFTEN = 20
"""In a minute. Two members that hear of each other refuse each other a few times, until both know that the other one is
a member."""

log = structlog.get_logger("meshcron.net")


class ThrottledLog:
    """Says what is wrong with a sender, now and then."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._silent_until: dict[tuple[str, str], float] = {}
        self._counted: dict[str, tuple[float, int]] = {}
        """What is said only if it happens often: since when it is counted, and how often it has happened."""

    def say_if_often(self, what: str) -> None:
        """Log what is wrong only if it is so again and again."""
        now = self._clock()
        since, times = self._counted.get(what, (now, 0))
        if now - since > SILENCE_SECONDS:
            since, times = now, 0
        self._counted[what] = since, times + 1
        if times >= OFTEN:
            self.say(what)

    def say(self, what: str, sender: str = "", why: str = "") -> None:
        """Log it, unless the same was said of the same sender within a minute."""
        now = self._clock()
        if len(self._silent_until) >= REMEMBERED_MAX:
            self._silent_until = {whom: until for whom, until in self._silent_until.items() if until > now}
        known = len(self._silent_until) < REMEMBERED_MAX or (what, sender) in self._silent_until
        whom = (what, sender if known else "others")
        if self._silent_until.get(whom, now) <= now:
            self._silent_until[whom] = now + SILENCE_SECONDS
            more = {"sender": whom[1], "why": why}
            log.warning(what, **{name: value for name, value in more.items() if value})
