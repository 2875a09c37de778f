"""Handlers that stream a backup, and record that a backup is complete."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing, suppress
from typing import Annotated, ClassVar, NotRequired, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY
from meshcron.domain.backups import last_backup
from meshcron.domain.commands import PutResource
from meshcron.domain.constants import MINUTE_US
from meshcron.domain.model import Resource
from meshcron.errors import Conflict, InvalidRequest, NoLeader, OutcomeUnknown, PreconditionFailed
from meshcron.service.cluster_views import ALIVE
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Time, about
from meshcron.text.times import instant_text

MEDIA_TYPE = "application/octet-stream"

STALL_SECONDS = 60.0
"""How long a client may read nothing. The `-wal` file grows while a backup is open."""

WRITTEN_SECONDS = 5.0
POLL_SECONDS = 0.005
"""How long to wait until the disk has every acknowledged change, and how often to check."""

AHEAD_US = 5 * MINUTE_US
"""How far the clock of the agent that took a backup may be ahead of the leader's."""

RECORD_ATTEMPTS = 20
RECORD_RETRY_SECONDS = 0.05
"""Backups that end together are recorded one after the other."""

log = logging.getLogger("meshcron.api")


class LastBackup(TypedDict):
    taken_at: Time


class NewBackup(LastBackup):
    replaces: NotRequired[Annotated[Time, about("The time of the backup whose file this one has replaced.")]]


class RecordedBackups(TypedDict):
    taken_at: Annotated[Time | None, about("null before the first backup.")]
    earlier: Annotated[list[Time], about("The times of the earlier backups that have not been replaced.")]


class BackupHandler(Handler):
    LOCAL: ClassVar = True  # too large to forward

    @operation(Section.CLUSTER, "admin", "Download an encrypted backup", produces={MEDIA_TYPE: str})
    async def get(self) -> None:
        """Streams the file. The response is aborted if the backup fails, so it never looks complete."""
        context = self.context
        is_replica = self.auth_result.is_verified and (
            context.forwarder is None or context.forwarder.can_authenticate()
        )
        if not is_replica or context.backup is None:
            raise self._use_a_voter()
        if reason := context.service.cluster.why_not_ready():
            raise NoLeader(f"this agent's data may be out of date: {reason}")
        await self._wait_until_written()
        self.stream_as(MEDIA_TYPE)
        if self.request.method == "HEAD":
            return
        async with aclosing(context.backup()) as parts:
            async for part in parts:
                self.write(part)
                try:
                    async with asyncio.timeout(STALL_SECONDS):
                        if not await self.flush_to_client():
                            return
                except TimeoutError:
                    log.warning("aborted a backup: the client has not read any data for %g s", STALL_SECONDS)
                    raise OutcomeUnknown("the client stopped reading") from None
        log.info("sent a backup to %s", self.actor)

    def _use_a_voter(self) -> Conflict:
        voters = ", ".join(
            member.name
            for member in self.context.service.cluster.member_views()
            if member.voter and member.status == ALIVE
        )
        why = f"{self.context.settings.agent} has no copy of the cluster's data"
        return Conflict("agent", why, f"take the backup on a voter{f': {voters}' if voters else ''}")

    async def _wait_until_written(self) -> None:
        service = self.context.service
        index = service.index()
        for _ in range(round(WRITTEN_SECONDS / POLL_SECONDS)):
            if service.tables.applied_index() >= index:
                return
            await asyncio.sleep(POLL_SECONDS)
        raise NoLeader(f"this agent's disk has not stored the latest changes within {WRITTEN_SECONDS:g} s")


class LastBackupHandler(Handler):
    @operation(Section.CLUSTER, "admin", "Show the recorded backups")
    def get(self) -> RecordedBackups:
        """Any other backup may have data that this cluster lacks, so a client must not replace its file."""
        record = last_backup(self.context.service.resources("backup"))
        return {
            "taken_at": instant_text(record.taken_wall_us) if record.taken_wall_us else None,
            "earlier": list(map(instant_text, record.earlier_wall_us)),
        }

    @operation(Section.CLUSTER, "admin", "Record a completed backup", IDEMPOTENCY_KEY, body=NewBackup)
    async def put(self) -> LastBackup:
        """Sets `mesh.last_backup` in the status. Only the client knows whether the file has reached its disk."""
        taken_us = fields.instant(self.body().get("taken_at"), "taken_at")
        if not 0 < taken_us <= self.context.wall_clock_us() + AHEAD_US:
            raise InvalidRequest("taken_at", "is missing or in the future", "check the clocks of the machines")
        replaces = self.body().get("replaces")
        replaced_us, service = fields.instant(replaces, "replaces") if replaces else 0, self.context.service
        for _ in range(RECORD_ATTEMPTS):
            before = service.resources("backup")
            record = last_backup(before).followed_by(taken_us, replaced_us)
            command = PutResource(record.as_resource(), self.actor, replaces=next(iter(before), None))
            with suppress(PreconditionFailed):  # another backup has just been recorded
                stored = await service.write(Resource, command, self.key)
                return {"taken_at": instant_text(last_backup([stored]).taken_wall_us)}
            await asyncio.sleep(RECORD_RETRY_SECONDS)
        raise NoLeader("other backups were being recorded; try again")
