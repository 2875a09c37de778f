"""Invitations, which let a machine without the cluster key join (runtime/invitations/DESIGN.md)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import msgspec
from msgspec import Struct

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.model import Member, Resource

LIFETIME_US = HOUR_US
LIFETIME_MAX_US = 30 * DAY_US
"""The default and the maximum lifetime of an invitation. Codes stay in shell histories and chats, so they must
expire."""

USES_MAX = 100
"""The maximum number of uses. Each use is stored in the invitation, which must stay below RESOURCE_BYTES_MAX."""

ID_DIGITS = 12

InvitationState = Literal["open", "used", "expired", "key_changed"]


class Use(Struct, frozen=True):
    """The record of a machine that redeemed an invitation."""

    name: str
    public_key: str
    """The machine's node key (Z85). The cluster key is encrypted for it."""
    wall_us: int


class Invitation(Struct, frozen=True, kw_only=True):
    """A stored invitation. The invitation code cannot be reconstructed from it."""

    credential: str
    """The public half of the code's key pair, in hex."""
    fingerprint: str
    """The fingerprint of the cluster key. The invitation becomes invalid when that key changes."""
    uses: int
    created_wall_us: int
    expires_wall_us: int
    created_by: str = ""
    used_by: tuple[Use, ...] = ()

    @property
    def id(self) -> str:
        return id_of(self.credential)

    @property
    def resource(self) -> Resource:
        """The invitation encoded as a resource for storage."""
        return Resource("invitation", self.id, msgspec.json.encode(self).decode())

    def state(self, fingerprint: str, wall_us: int) -> InvitationState:
        """Return whether the invitation is open, used up, expired, or invalid for the cluster key `fingerprint`."""
        if len(self.used_by) >= self.uses:
            return "used"
        if fingerprint != self.fingerprint:
            return "key_changed"
        return "expired" if wall_us >= self.expires_wall_us else "open"

    def was_used_by(self, public_key: str) -> bool:
        return any(use.public_key == public_key for use in self.used_by)

    def refusal(self, use: Use, members: Iterable[Member]) -> str:
        """Return the error message if a machine may not use this invitation, or "". A repeated use by one machine is
        allowed."""
        again = 'run "meshcron invite" in the cluster for a new one'
        if use.wall_us >= self.expires_wall_us:
            return f"the invitation has expired; {again}"
        if len(self.used_by) >= self.uses and not self.was_used_by(use.public_key):
            return f"the invitation has already been used; {again}"
        if any(member.name == use.name and member.public_key != use.public_key for member in members):
            return (
                f'the cluster already has a machine named "{use.name}"; rename this one with "meshcron config set name '
                f'NAME", or run "meshcron members rm {use.name}" in the cluster if that machine is gone. '
                "The invitation is still valid"
            )
        return ""


def id_of(credential: str) -> str:
    """Derive the id of an invitation from its credential."""
    return credential[:ID_DIGITS]


def invitation_of(resource: Resource) -> Invitation:
    """Decode a stored invitation."""
    return msgspec.json.decode(resource.body, type=Invitation)
