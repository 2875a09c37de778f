"""The revision of a resource, such as a calendar, and the condition that a write can put on it."""

from __future__ import annotations

from hashlib import sha256

import msgspec

from meshcron.domain.model import Resource, ResourceKind
from meshcron.domain.notices import Receiver, masked
from meshcron.errors import PreconditionFailed

ABSENT = 0
"""The revision of a resource that does not exist, as for a job."""

PRESENT = -1
"""As a condition: the resource must exist, at any revision."""

REVISION_BYTES = 7
"""So a revision has at most 17 digits, and is valid wherever that of a job is."""


def revision_of(resource: Resource | None) -> int:
    """A positive number that changes with the stored content. It is a digest, so the catalog needs no counter."""
    if resource is None:
        return ABSENT
    content = resource.body.encode()
    if resource.kind == "receiver" and (receiver := msgspec.json.decode(content, type=Receiver)).is_plain:
        content = msgspec.json.encode(masked(receiver))  # a viewer could check guesses of a password against its digest
    return int.from_bytes(sha256(content).digest()[:REVISION_BYTES]) + 1


def check_revision(kind: ResourceKind, name: str, stored: Resource | None, required: int | None) -> None:
    """Raises PreconditionFailed unless the stored resource has the required revision. None accepts any state."""
    if required is None or required == revision_of(stored) or (required == PRESENT and stored):
        return
    state = "does not exist" if stored is None else "already exists" if required == ABSENT else "has changed"
    raise PreconditionFailed(f"the {kind} {name!r} {state}")
