"""The identity of whoever sends a request."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from meshcron.domain.model import RANKS, Role

ANONYMOUS = "anybody"
"""The name of every caller while authentication is off."""

LOCAL = "local "
"""The name of an agent's own token begins with this; the first characters of its node id follow."""


class Caller(Struct, frozen=True):
    """An authenticated caller."""

    role: Role
    token_id: str
    actor: str
    """`NAME@ADDRESS`, as the audit log stores it."""
    user: str = ""
    """The name of a person whom a reverse proxy has signed in."""

    @property
    def name(self) -> str:
        """The name of the token or the user."""
        return self.actor.rpartition("@")[0]

    @property
    def address(self) -> str:
        """The source address of the request. For a forwarded request, the forwarding agent follows."""
        return self.actor.rpartition("@")[2]

    def may(self, need: Role | Literal["open"]) -> bool:
        """Whether the caller has at least the needed role."""
        return need == "open" or RANKS.index(self.role) >= RANKS.index(need)
