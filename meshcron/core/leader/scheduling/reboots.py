"""Triggers the `@reboot` jobs after each boot of a machine: one run of each job, on that machine."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.core.leader.placement.selector import Candidate, matches
from meshcron.core.ledger.interface import Log
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Member
from meshcron.formats import entries

JOBS_MAX = 20_000
"""The maximum number of jobs that one boot triggers. That many twelve-digit uids fill an entry (256 KiB); with a log of
100,000 entries they fill half."""


class Reboots:
    """Detects when a member's machine has booted, and triggers its `@reboot` jobs. Lives for one leader term.

    An agent numbers its starts, and reports the number of its first start since the machine booted. The log records
    that number for each member. So each boot triggers the jobs once, and neither an agent restart nor a new leader
    triggers them.
    """

    def __init__(self, shared: Shared) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._ring = shared.ring
        self._proposed: dict[str, int] = {}
        """The incarnation numbers that this leader has already proposed to record, by node id."""

    def watch(self, candidates: Iterable[Candidate], turn: Turn) -> None:
        """Propose an entry for each boot that the log does not record yet. Call only after the term's first entry is
        applied."""
        if not self._ledger.can_propose(turn.now.boot_us):
            return
        for candidate in candidates:
            member = self._state.members.get(candidate.number)
            if member is None:
                continue
            start = self._start_of(member)
            if start > max(member.started, self._proposed.get(member.node_id, 0)):
                self._proposed[member.node_id] = start
                self._ledger.propose(self._entry(candidate, start, turn), turn)

    def _start_of(self, member: Member) -> int:
        """Return the number that identifies a member's current boot, or 0 if the member has sent no heartbeat yet.

        This is the agent's start count at its first start after the boot. Without that number, every start counts as a
        boot.
        """
        if member.node_id == self._settings.node_id:
            return self._settings.boot_start or self._settings.incarnation
        beat = self._ring.beat_of(member.node_id)
        return beat.profile.boot_start or beat.profile.incarnation if beat else 0

    def _entry(self, candidate: Candidate, start: int, turn: Turn) -> entries.MemberStarted:
        jobs = (self._state.jobs[uid] for uid in sorted(self._state.reboots))
        uids = (job.uid for job in jobs if not job.job.disabled and matches(job.job.tags, candidate))
        return entries.MemberStarted(
            number=candidate.number,
            start=start,
            cluster_us=self._clock.cluster_us(turn.now),
            wall_us=self._clock.wall_us(turn.now),
            uids=tuple(uids)[:JOBS_MAX],
        )
