"""Finds two agents with one node id: a data directory was copied, or put back to an earlier day.

Start numbers only rise, and each belongs to one start. A message may have hung in a queue, so a lower number proves
nothing until its sender says something new. Two starts with one number prove it at once.
"""

from __future__ import annotations

from typing import Literal

from meshcron.core.effects import Alarm
from meshcron.core.members.ring import SUSPECT_BEATS, Ring
from meshcron.core.timing import Timing
from meshcron.core.turn import Turn
from meshcron.domain.model import SECOND_US
from meshcron.formats.messages import Profile, Refused

PROOF_US = 3 * SECOND_US
PROOF_BEATS = 2 * SUSPECT_BEATS
"""How long an earlier start may still be heard after a later one has knocked. One that is heard for longer has not
ended: after a restart it is silent by then (SUSPECT_BEATS)."""

ECHO_US = 10 * SECOND_US
"""How long an answer to our nonce counts as fresh."""

REMEMBERED = 100
"""How many suspicious starts are remembered. More of them are no accident, and the oldest is forgotten."""

Judged = Literal["", "unproven", "waits", "copy"]


class Clones:
    """What this agent knows of its own starts and of those of others."""

    def __init__(self, node_id: str, incarnation: int, start_id: str, ring: Ring, timing: Timing) -> None:
        self._node_id = node_id
        self._incarnation = incarnation
        self._start_id = start_id
        self._ring = ring
        self._proof_us = max(PROOF_US, PROOF_BEATS * timing.beat_us)
        self._since: dict[str, int] = {}
        """When each start first knocked while an earlier start of its agent was heard."""
        self._told: set[str] = set()

    def nonce(self, now_boot_us: int) -> str:
        """A text that only an agent can repeat that hears this one now."""
        return f"{self._start_id}-{now_boot_us}"

    def judge(self, profile: Profile, echo: str, now_boot_us: int) -> Judged:
        """Whether this agent may deal with a start of another one. "" = yes. `copy`: another start lives, and was there
        first. `unproven`: this may be an old message. `waits`: the other start may have ended just now."""
        if not profile.start_id:
            return ""
        if profile.node_id == self._node_id:
            return self._judge_own(profile)
        beat = self._ring.beat_of(profile.node_id)
        if beat is None or beat.profile.start_id in ("", profile.start_id):
            return ""
        if profile.incarnation == beat.profile.incarnation:
            return "copy"
        if profile.incarnation < beat.profile.incarnation:
            return "copy" if self._is_fresh(echo, now_boot_us) else "unproven"
        if not self._ring.is_heard(profile.node_id, now_boot_us):
            return ""
        return "copy" if now_boot_us - self._since.get(profile.start_id, now_boot_us) >= self._proof_us else "waits"

    def _judge_own(self, profile: Profile) -> Judged:
        """Judge another start with our own node id: of two, the one that started later ends. Where this agent is that
        one, it learns so by its own knock."""
        if profile.start_id == self._start_id:
            return ""
        return "copy" if (profile.incarnation, profile.start_id) > (self._incarnation, self._start_id) else "waits"

    def is_ours(self, profile: Profile) -> bool:
        """Whether an earlier start of this very agent has answered. Then that start lives, and this one is the copy."""
        return profile.node_id == self._node_id and self._judge_own(profile) == "waits"

    def _is_fresh(self, echo: str, now_boot_us: int) -> bool:
        start_id, _, at_us = echo.rpartition("-")
        return start_id == self._start_id and at_us.isdecimal() and now_boot_us - int(at_us) <= ECHO_US

    def met(self, profile: Profile, echo: str, turn: Turn) -> None:
        """A start that this agent may not deal with has knocked. Remember since when, and tell the operator once."""
        if len(self._since) >= REMEMBERED:
            del self._since[next(iter(self._since))]
        self._since.setdefault(profile.start_id, turn.now.boot_us)
        if profile.start_id in self._told or self.judge(profile, echo, turn.now.boot_us) != "copy":
            return
        if len(self._told) < REMEMBERED:
            self._told.add(profile.start_id)
        turn.at_once(Alarm("copy", f"two agents run as {profile.name!r}: its data directory was copied or put back"))


def refusal(name: str) -> Refused:
    """The answer to the copy that started later."""
    why = (
        f"another agent runs, or ran, as {name!r} with a copy of this data directory, or this one was put back to an "
        "earlier day. `meshcron up --adopt-data-dir` goes on here under a new node id."
    )
    return Refused(why, is_copy=True)
