"""Derives from the replicated state what each holder must know about its standalone jobs."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec

from meshcron.core.catalog.secrets import sealed_for
from meshcron.core.catalog.state.state import State, machine_tags
from meshcron.domain.model import Job, Resource
from meshcron.domain.pauses import Paused
from meshcron.domain.standalone import Holder
from meshcron.formats.messages import Definition, Listed

KEPT_MAX = 100
KEPT_MIN = 10
"""How many reports of one job a machine keeps. Between these, it is the machine's share of the job's history."""


def calendars_for(job: Job, state: State) -> tuple[Resource, ...]:
    """Return the calendars whose days a job skips."""
    return tuple(filter(None, (state.resources.get(("calendar", name)) for name in job.skip)))


class Definitions:
    """Builds the definitions and their digests. Every replica gets the same, so each can tell who is up to date."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._digests: dict[int, dict[tuple[object, ...], int]] = {}
        """A cache, by uid and by what differs between the holders of a job. Most of them share one definition."""
        self._sums: dict[int, int] = {}
        """A cache of `digest_on`, which each heartbeat asks for."""

    def forget(self, uids: Iterable[int] | None = None) -> None:
        """Drop the cached digests of these jobs, or of all."""
        self._sums.clear()
        for uid in list(self._digests) if uids is None else uids:
            self._digests.pop(uid, None)

    def _paused_parts(self, member: int) -> dict[str, Paused]:
        """Return the pauses of the cluster and of a member's tags."""
        state = self._state
        parts = sorted(state.paused_parts.items())
        return {tag: part for tag, part in parts if not tag or part.selects(*machine_tags(state, member))}

    def definition(self, holder: Holder) -> Definition:
        """Return the definition for an active holder."""
        state, job = self._state, self._state.jobs[holder.uid]
        share = job.job.history.runs // len(state.holders.by_job[holder.uid])
        return Definition(
            uid=job.uid,
            revision=job.revision,
            grant=holder.grant,
            job=job.job,
            created_wall_us=job.created_wall_us,
            since_wall_us=holder.since_wall_us,
            decided=holder.decided,
            kept=min(KEPT_MAX, max(KEPT_MIN, share)),
            secrets=sealed_for(job.job, state.resources),
            pauses=state.pauses,
            paused_parts=self._paused_parts(holder.member),
            calendars=calendars_for(job.job, state),
            first_wall_us=holder.first_wall_us,
        )

    def _digest(self, holder: Holder, paused_tags: tuple[str, ...]) -> int:
        """Return the digest of a holder's definition. One that is leaving has no definition, and its grant instead."""
        if holder.stage != "active":
            return holder.grant and holder.grant ^ (holder.uid << 24)
        known, key = (
            self._digests.setdefault(holder.uid, {}),
            (holder.grant, holder.since_wall_us, holder.first_wall_us, holder.decided, paused_tags),
        )
        if key not in known:
            hashed = hashlib.sha256(msgspec.json.encode(self.definition(holder))).digest()
            known[key] = int.from_bytes(hashed[:6], "big")
        return known[key]

    def listed(self, member: int) -> tuple[Listed, ...]:
        """Return the list of all that a member holds."""
        paused_tags = tuple(self._paused_parts(member))
        return tuple(
            Listed(
                holder.uid,
                holder.grant,
                self._digest(holder, paused_tags),
                holder.stage == "leaving",
                holder.is_new,
                holder.number,
                holder.reported_wall_us,
            )
            for holder in self._state.holders.on(member)
            if holder.stage != "waiting"
        )

    def digest_on(self, member: int) -> int:
        """Return what a member that is up to date says in its heartbeats: the sum of its digests."""
        if member not in self._sums:
            paused_tags = tuple(self._paused_parts(member))
            self._sums[member] = sum(self._digest(holder, paused_tags) for holder in self._state.holders.on(member))
        return self._sums[member]
