"""The record of the backups, which the cluster stores as a resource, and the plan of a restore."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec
from msgspec import Struct

from meshcron.domain.constants import DAY_US
from meshcron.domain.model import Resource, ResourceKind

NAME = "last"

BACKUP_AGE_US_MAX = 7 * DAY_US
"""An older backup is a warning."""

EARLIER_MAX = 1000
"""How many earlier backups are remembered, at 17 bytes each. Only backups to new file names make the list longer."""


class LastBackup(Struct, frozen=True, omit_defaults=True):
    """The stored body of the `backup` resource. A backup is identified by its time, in microseconds.

    The cluster's data descends from each backup that it records. After a reinstallation, a rollback or a restore, it
    has no record of the backups whose data it has lost.
    """

    taken_wall_us: int = 0
    """The last complete backup; 0 = none."""
    earlier_wall_us: tuple[int, ...] = ()
    """The backups before it whose files have not been replaced, in the order of their recording."""

    def followed_by(self, taken_wall_us: int, replaced_wall_us: int = 0) -> LastBackup:
        """The record after one more backup, which may have replaced the file of an earlier one."""
        known = (*self.earlier_wall_us, self.taken_wall_us)
        earlier = tuple(wall_us for wall_us in known if wall_us not in {0, taken_wall_us, replaced_wall_us})
        return LastBackup(taken_wall_us, earlier[-EARLIER_MAX:])

    def as_resource(self) -> Resource:
        return Resource("backup", NAME, msgspec.json.encode(self).decode())


class RestorePlan(Struct, frozen=True, kw_only=True):
    """A summary of what restoring a backup will do."""

    cluster: str
    taken_wall_us: int
    taken_on: str
    fingerprint: str
    counts: dict[str, int]
    removed: tuple[str, ...]
    """The machines that will no longer be members."""
    kept: tuple[str, ...]
    """The workers that stay members."""
    is_succession: bool
    """Whether the cluster had only one machine, whose jobs move to this one."""
    replaces_data: bool
    etcd: str = ""
    """The etcd and prefix that the cluster is restored to; "" = the embedded log."""
    leaves_etcd: bool = False
    """Whether the backup's cluster ran on etcd, where its old prefix may still be open."""
    new_key_file: str = ""
    """The file outside the data directory that will be created for the cluster key, if any."""


def last_backup(resources: Iterable[Resource]) -> LastBackup:
    """The record of the backups among these resources."""
    found = next((resource for resource in resources if resource.kind == "backup"), None)
    return msgspec.json.decode(found.body, type=LastBackup) if found else LastBackup()


def last_backup_us(resources: Mapping[tuple[ResourceKind, str], Resource]) -> int:
    """When the last complete backup was taken; 0 = never."""
    found = resources.get(("backup", NAME))
    return last_backup([found]).taken_wall_us if found else 0
