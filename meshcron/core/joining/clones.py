"""Detects two agents with the same node id, which happens when a data directory is copied or rolled back.

Each start of an agent (an incarnation) gets a higher number and a random start id. Two starts with the same number
prove a copy. A number lower than the last one seen could come from a delayed message, so it proves nothing until the
sender responds to a challenge.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from meshcron.core.effects import Alarm
from meshcron.core.members.ring import SUSPECT_BEATS, Ring
from meshcron.core.timing import Timing
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import Profile, Refused

PROOF_US = 3 * SECOND_US
PROOF_BEATS = 2 * SUSPECT_BEATS
"""How long heartbeats of an earlier incarnation may still arrive after a later one has sent a join request. If they
continue, both are running: after a real restart the earlier one is silent by then (members/ring.py)."""

ECHO_US = 10 * SECOND_US
"""How long a nonce remains valid after this agent has issued it."""

REMEMBERED = 100
"""The maximum number of suspicious incarnations tracked. More cannot be accidental, and the oldest is evicted."""

SUSPECTED = "another instance of this agent is running"
"""The `Wait.why` for an agent that may be a copy."""

CloneCheck = Literal["", "unproven", "waits", "copy"]


class Clones:
    """Detects duplicates of this agent or of other members, by the number and random id of each agent start."""

    def __init__(
        self,
        node_id: str,
        incarnation: int,
        start_id: str,
        ring: Ring,
        timing: Timing,
        only_voter: Callable[[], str] = str,
    ) -> None:
        """`only_voter` returns the node id of the member whose rollback this agent would follow, or ""."""
        self._only_voter = only_voter
        self._node_id = node_id
        self._incarnation = incarnation
        self._start_id = start_id
        self._ring = ring
        self._proof_us = max(PROOF_US, PROOF_BEATS * timing.beat_us)
        self._since: dict[str, int] = {}
        """By start id: when an incarnation first sent a join request while an earlier one of the same agent was
        online."""
        self._reported: set[str] = set()

    def nonce(self, now_boot_us: int) -> str:
        """Return a challenge string. A peer that echoes it proves that its join request is fresh."""
        return f"{self._start_id}-{now_boot_us}"

    def classify(self, profile: Profile, echo: str, now_boot_us: int) -> CloneCheck:
        """Check whether the sender of a join request is a duplicate of a running agent, and return the verdict.

        - "": the sender is no duplicate.
        - "copy": the sender runs on a copied or rolled back data directory.
        - "unproven": the request may be an old, delayed one. The sender must return a fresh `nonce` as `echo`.
        - "waits": undecided, for example because the other process with this node id may have just exited.
        """
        if not profile.start_id:
            return ""  # not an agent, but a command that only asks (runtime/recovery/survivors.py)
        if profile.node_id == self._node_id:
            return self._classify_own(profile)
        beat = self._ring.beat_of(profile.node_id)
        if beat is None or beat.profile.start_id == profile.start_id:
            return ""
        if profile.node_id == self._only_voter() and not self._ring.is_heard(profile.node_id, now_boot_us):
            return ""  # if it was rolled back, no other agent can lead, and it finds that out itself (core/rollbacks)
        if profile.incarnation == beat.profile.incarnation:
            return "copy"
        if profile.incarnation < beat.profile.incarnation:
            return "copy" if self._is_fresh(echo, now_boot_us) else "unproven"
        if not self._ring.is_heard(profile.node_id, now_boot_us):
            return ""
        return "copy" if now_boot_us - self._since.get(profile.start_id, now_boot_us) >= self._proof_us else "waits"

    def _classify_own(self, profile: Profile) -> CloneCheck:
        """Return the result of `classify` for a sender that has this agent's own node id.

        Of the two processes, the one that started later must exit. The verdict is "copy" if the sender started later,
        and "waits" if this agent did. This agent then exits when it gets the response to its own join request.
        """
        if profile.start_id == self._start_id:
            return ""
        return "copy" if (profile.incarnation, profile.start_id) > (self._incarnation, self._start_id) else "waits"

    def is_ours(self, profile: Profile) -> bool:
        """Whether this agent is a copy: `profile` is from a running agent with the same node id that started
        earlier."""
        return profile.node_id == self._node_id and self._classify_own(profile) == "waits"

    def _is_fresh(self, echo: str, now_boot_us: int) -> bool:
        start_id, _, at_us = echo.rpartition("-")
        return start_id == self._start_id and at_us.isdecimal() and now_boot_us - int(at_us) <= ECHO_US

    def on_join_request(self, profile: Profile, echo: str, turn: Turn) -> None:
        """Record a join request from a suspected duplicate. Once it is proven to be a copy, raise one alarm."""
        if len(self._since) >= REMEMBERED:
            del self._since[next(iter(self._since))]
        self._since.setdefault(profile.start_id, turn.now.boot_us)
        if profile.start_id in self._reported or self.classify(profile, echo, turn.now.boot_us) != "copy":
            return
        if len(self._reported) < REMEMBERED:
            self._reported.add(profile.start_id)
        turn.at_once(Alarm("copy", f"two agents run as {profile.name!r}: its data directory was copied or rolled back"))


def refusal(name: str) -> Refused:
    """Build the rejection for an agent that was started from a copy of another agent's data directory."""
    why = (
        f"another agent runs, or ran, as {name!r} with a copy of this data directory, or this one was rolled back. "
        "On a cloned machine, delete the data directory, because adopting it can roll the cluster back. "
        "Otherwise `meshcron up --adopt-data-dir` continues with a new node ID."
    )
    return Refused(why, is_copy=True)
