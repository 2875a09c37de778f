"""The keys of the `meta` rows that the catalog writes and `State` loads, and the encoding of their values."""

from __future__ import annotations

import msgspec

from meshcron.domain.model import ResourceKind

_encoder = msgspec.json.Encoder()

DESCRIPTION = "tags "
"""The key prefix of the `meta` rows that hold a member's tags and host attributes. The member number follows."""

ASSIGNED = "assigned "
"""The key prefix of the `meta` rows that hold a machine's admin-assigned tags. The machine's name follows."""

PAUSED = "paused "
"""The key prefix of the `meta` rows that hold the details of a pause. The paused tag follows."""

DECIDED = "decided "
"""The key prefix of the `meta` rows that hold the times that a job has decided. The job's uid follows."""

DRILL = "drill"
"""The key of the `meta` row that exists from `restore --as-new-cluster` until the cluster is resumed."""

RESOURCE = "resource "
"""The key prefix of the `meta` rows that hold a resource. Its kind and name follow."""

DOWN = "down "
"""The key prefix of the `meta` rows for machines that were reported as offline. The machine's name follows."""

LAST_REMOVED = "last_removed"

ORIGIN = "origin"

OUTAGE_CLOSED = "outage_closed"

ROLLBACK = "rollback"

WRONG_CLOCKS = "wrong_clocks"


def description_key(number: int) -> str:
    """Return the `meta` key for the tags and host attributes of the member with this number."""
    return f"{DESCRIPTION}{number}"


def resource_key(kind: ResourceKind, name: str) -> str:
    """Return the `meta` key of a resource."""
    return f"{RESOURCE}{kind} {name}"


def json_text(value: object) -> str:
    """Encode a value as JSON text for a database column."""
    return _encoder.encode(value).decode()
