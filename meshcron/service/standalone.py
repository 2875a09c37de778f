"""What the cluster knows about the machines of standalone jobs, in the words that all surfaces use."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Literal

from msgspec import Struct

from meshcron.domain.constants import SECOND_US
from meshcron.domain.pauses import time_words
from meshcron.domain.reasons import NO_REPORT, author
from meshcron.domain.standalone import Holder
from meshcron.service.cluster_views import MemberView
from meshcron.service.service import Service

OVERDUE_US = 10 * SECOND_US
"""How late the report of an online machine may be. After its start, an agent holds its jobs back for a few seconds."""

Kind = Literal["no_report", "waiting", "paused", "leaving", "outdated"]

KINDS: tuple[Kind, ...] = ("no_report", "waiting", "paused", "leaving", "outdated")
"""The most important first. The first three mean that the job's last result does not describe that machine."""


class Note(Struct, frozen=True):
    """Something about a job on one machine that its results do not show. It is neither a success nor a failure."""

    kind: Kind
    machine: str
    text: str
    """Without the times, which each surface shows in its own zone."""
    since_wall_us: int = 0
    until_wall_us: int = 0

    def words(self, time: Callable[[int], str] = time_words) -> str:
        """The text with its times: `no report from laptop since 02:00`."""
        times = ("since", self.since_wall_us), ("until", self.until_wall_us)
        return self.text + "".join(f" {word} {time(wall_us)}" for word, wall_us in times if wall_us)


class MachineNotes:
    """Finds the notes of jobs. They also change without a log entry, so an instance serves one request."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._outdated: dict[str, bool] = {}

    def of(self, uid: int) -> list[Note]:
        """The notes of one job, the most important first. A job that no machine starts by itself has none."""
        holders = self._service.catalog.holders.of(uid)
        leaving = ", ".join(holder.name for holder in holders if holder.stage == "leaving")
        found = (note for holder in holders for note in self._notes(holder, leaving))
        return sorted(found, key=lambda note: (KINDS.index(note.kind), note.machine))

    def all(self) -> dict[int, list[Note]]:
        """The notes of all jobs that have some, by uid. This includes deleted jobs that a machine may still run."""
        return {uid: notes for uid in self._service.catalog.holders.by_job if (notes := self.of(uid))}

    def _notes(self, holder: Holder, leaving: str) -> Iterator[Note]:
        name = holder.name
        if holder.stage == "waiting":
            yield Note("waiting", name, f"{name} waits until {leaving} has stopped it")
            return
        if due_us := self._overdue_us(holder):
            yield Note("no_report", name, f"{NO_REPORT}{name}", since_wall_us=due_us)
        if (pause := holder.paused) and not 0 < pause.until_wall_us <= self._now_us:
            by = f" by {author(pause.by)}" if pause.by else ""
            yield Note("paused", name, f"paused on {name}{by}", until_wall_us=pause.until_wall_us)
        if holder.has_stopped:
            yield Note("leaving", name, f"{name} is finishing its last run")
        elif holder.stage == "leaving":
            yield Note("leaving", name, f"{name} has not confirmed that it has stopped it")
        elif not holder.number and (self._is_outdated(holder.node_id) or holder.node_id in self._offline):
            yield Note("outdated", name, f"{name} has not received it yet")
        elif self._is_outdated(holder.node_id):
            yield Note("outdated", name, f"{name} has not received the last change to its jobs")

    def _overdue_us(self, holder: Holder) -> int:
        """The oldest tick whose report is overdue, or 0. Without a leader, the job's next tick stays in the past."""
        before_us = self._now_us - OVERDUE_US
        if due_us := holder.due_wall_us:
            return due_us if holder.is_silent or due_us <= before_us or holder.node_id in self._offline else 0
        attrs = self._service.catalog.named(holder.job_name)
        next_us = (attrs and attrs.uid == holder.uid and attrs.next_wall_us) or 0
        return next_us if holder.reported_wall_us < next_us <= before_us and not self._has_leader else 0

    def _is_outdated(self, node_id: str) -> bool:
        if node_id not in self._outdated:
            self._outdated[node_id] = self._service.cluster.has_definitions(node_id) is False
        return self._outdated[node_id]

    @cached_property
    def _now_us(self) -> int:
        return self._service.cluster.cluster_wall_us()

    @cached_property
    def _has_leader(self) -> bool:
        return any(member.leader for member in self._service.cluster.member_views())

    @cached_property
    def _offline(self) -> dict[str, MemberView]:
        return self._service.offline()
