"""Derives from the replicated state what each holder must know about its standalone jobs."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec

from meshcron.core.catalog.secrets import sealed_for
from meshcron.core.catalog.standalone.holders import machine_tags
from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Job, Resource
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
        self._digests: dict[int, dict[int, int]] = {}
        """A cache, by uid and member number."""

    def forget(self, uids: Iterable[int] | None = None) -> None:
        """Drop the cached digests of these jobs, or of all."""
        for uid in list(self._digests) if uids is None else uids:
            self._digests.pop(uid, None)

    def definition(self, holder: Holder) -> Definition:
        """Return the definition for an active holder."""
        state, job = self._state, self._state.jobs[holder.uid]
        machine = machine_tags(state, holder.member)
        share = job.job.history.runs // len(state.holders.by_job[holder.uid])
        return Definition(
            uid=job.uid,
            revision=job.revision,
            grant=holder.grant,
            job=job.job,
            created_wall_us=job.created_wall_us,
            since_wall_us=holder.since_wall_us,
            kept=min(KEPT_MAX, max(KEPT_MIN, share)),
            secrets=sealed_for(job.job, state.resources),
            pauses=state.pauses,
            paused_parts={
                tag: part for tag, part in sorted(state.paused_parts.items()) if not tag or part.selects(*machine)
            },
            calendars=calendars_for(job.job, state),
        )

    def digest(self, holder: Holder) -> int:
        """Return the digest of a holder's definition. One that is leaving has no definition, and its grant instead."""
        if holder.stage != "active":
            return holder.grant and holder.grant ^ (holder.uid << 24)
        known = self._digests.setdefault(holder.uid, {})
        if holder.member not in known:
            hashed = hashlib.sha256(msgspec.json.encode(self.definition(holder))).digest()
            known[holder.member] = int.from_bytes(hashed[:6], "big")
        return known[holder.member]

    def listed(self, member: int) -> tuple[Listed, ...]:
        """Return the list of all that a member holds."""
        return tuple(
            Listed(
                one.uid,
                one.grant,
                self.digest(one),
                one.stage == "leaving",
                one.is_new,
                one.number,
                one.reported_wall_us,
            )
            for one in self._state.holders.on(member)
            if one.stage != "waiting"
        )

    def digest_on(self, member: int) -> int:
        """Return what a member that is up to date says in its heartbeats: the sum of its digests."""
        holders = self._state.holders
        return sum(self.digest(holders.by_job[uid][member]) for uid in holders.by_member.get(member, ()))
