"""Starts the `@reboot` jobs after each boot of a machine: one run each, on the agent of that machine."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.core.leader.scheduling.selector import Candidate, matches
from meshcron.core.ledger.interface import Log
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Member
from meshcron.formats import entries

JOBS_MAX = 20_000
"""The most jobs that one start triggers. With uids of twelve digits they fill an entry (256 KiB), with those of a log
of 100,000 entries half of it."""


class Reboots:
    """Watches the boots of all members during one term.

    Each agent says which of its starts was the first since its machine booted. The log records that start for each
    member. So each boot triggers the jobs once, and neither a restart of an agent nor a new leader triggers them.
    """

    def __init__(self, shared: Shared) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._ring = shared.ring
        self._proposed: dict[str, int] = {}
        """The start that an entry of this term records, by node id."""

    def watch(self, candidates: Iterable[Candidate], turn: Turn) -> None:
        """Record the boots that the log does not know yet. Call it only once the term's first entry is applied."""
        if not self._ledger.can_propose(turn.now.boot_us):
            return
        for one in candidates:
            member = self._state.members.get(one.number)
            if member is None:
                continue
            start = self._start_of(member)
            if start > max(member.started, self._proposed.get(member.node_id, 0)):
                self._proposed[member.node_id] = start
                self._ledger.propose(self._entry(one, start, turn), turn)

    def _start_of(self, member: Member) -> int:
        """The number of a member's first start since its machine booted; 0 = the member was not heard yet.

        An older agent does not tell that number. It triggers the jobs at each start.
        """
        if member.node_id == self._settings.node_id:
            return self._settings.boot_start or self._settings.incarnation
        beat = self._ring.beat_of(member.node_id)
        return beat.profile.boot_start or beat.profile.incarnation if beat else 0

    def _entry(self, one: Candidate, start: int, turn: Turn) -> entries.MemberStarted:
        jobs = (self._state.jobs[uid] for uid in sorted(self._state.reboots))
        uids = (job.uid for job in jobs if not job.job.disabled and matches(job.job.tags, one))
        return entries.MemberStarted(
            number=one.number,
            start=start,
            cluster_us=self._clock.cluster_us(turn.now),
            wall_us=self._clock.wall_us(turn.now),
            uids=tuple(uids)[:JOBS_MAX],
        )
