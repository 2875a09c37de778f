"""The record of the last backup, which the cluster stores as a resource, and the plan of a restore."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from meshcron.domain.constants import DAY_US
from meshcron.domain.model import Resource, ResourceKind

NAME = "last"

BACKUP_AGE_US_MAX = 7 * DAY_US
"""An older backup is a warning."""


class LastBackup(Struct, frozen=True):
    """The stored body of the `backup` resource: the time of the last complete backup."""

    taken_wall_us: int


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
    replaces_data: bool
    etcd: str = ""
    """The etcd and prefix that the cluster is restored to; "" = the embedded log."""
    leaves_etcd: bool = False
    """Whether the backup's cluster ran on etcd, where its old prefix may still be open."""
    new_key_file: str = ""
    """The file outside the data directory that will be created for the cluster key, if any."""


def last_backup_resource(taken_wall_us: int) -> Resource:
    """Build the resource that records the time of the last complete backup."""
    return Resource("backup", NAME, msgspec.json.encode(LastBackup(taken_wall_us)).decode())


def last_backup_us(resources: Mapping[tuple[ResourceKind, str], Resource]) -> int:
    """When the last complete backup was taken; 0 = never."""
    found = resources.get(("backup", NAME))
    return msgspec.json.decode(found.body, type=LastBackup).taken_wall_us if found else 0
