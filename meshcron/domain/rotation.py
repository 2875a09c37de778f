"""What the cluster records about rotations of its key, and what a machine reports about its own key."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Literal

import msgspec
from msgspec import Struct

from meshcron.domain.model import Resource, ResourceKind

KIND: ResourceKind = "cluster_key"
NAME = "current"
"""The kind and name of the resource that holds the `Rotation`."""

NEEDS_FILE = (
    "on etcd, meshcron does not generate the new key, because it would be lost with the agents' disks",
    'run "meshcron key new --file FILE", then "meshcron key rotate --file FILE"',
)
"""Why a cluster on etcd refuses an automatic rotation, and the remedy."""

EtcdKeys = Literal["both_keys", "one_key"]
"""Which cluster keys decrypt the data in etcd: the leader's and a new one, or only the leader's."""


class Rotation(Struct, frozen=True):
    """The record of the last rotation of the cluster key. All fields are empty if the key was never rotated."""

    fingerprint: str = ""
    retired: dict[str, str] = {}
    """The replaced keys, oldest first. Maps each fingerprint to the name of its vault (vault.py)."""
    sealed: dict[str, str] = {}
    """The new key, encrypted with each member's public key, by node id."""
    request: str = ""
    """The idempotency key of the request that asked for the rotation."""

    def as_resource(self) -> Resource:
        """Encode the rotation as a resource for storage."""
        return Resource(KIND, NAME, msgspec.json.encode(self).decode())


class KeyReport(Struct, frozen=True):
    """Which cluster key an agent uses, and where it is stored."""

    fingerprint: str = ""
    source: str = ""
    """The file or variable that is configured for the key."""
    problem: str = ""
    """Why the agent cannot write a new key to `source`; "" if it can."""
    old_keys: str = ""
    """The directory in which the agent saves replaced keys."""


class MachineKey(Struct, frozen=True):
    """The status of the cluster key on one member."""

    name: str
    key: KeyReport | None
    """None if the member is offline."""


def rotation_of(resources: Mapping[tuple[ResourceKind, str], Resource]) -> Rotation:
    """Return the last key rotation recorded in `resources`. The decoded value is cached."""
    stored = resources.get((KIND, NAME))
    return _decoded(stored.body if stored else "{}")


@lru_cache(maxsize=1)
def _decoded(body: str) -> Rotation:
    return msgspec.json.decode(body, type=Rotation)
