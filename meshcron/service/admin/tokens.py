"""Creates and revokes API tokens. Only the hash of a token's secret is stored."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import UNSET, Struct

from meshcron.domain.commands import PutToken, RevokeToken
from meshcron.domain.constants import RANKS, SECOND_US, Role
from meshcron.domain.model import Token
from meshcron.errors import InvalidRequest
from meshcron.service.admin.credentials import new_id, new_secret, token_hash
from meshcron.service.caller import LOCAL, Caller
from meshcron.service.service import Service

DEVICE_US = 30 * 24 * 3600 * SECOND_US
"""How long a remembered device stays signed in."""


class TokenForm(Struct, frozen=True):
    """A requested token. It expires at `expires_wall_us`, after `expires_in_us`, or never if both are 0."""

    name: str
    role: Role
    expires_wall_us: int
    expires_in_us: int
    jobs: tuple[str, ...] = ()
    """The names of the jobs of a job token."""


class Tokens:
    def __init__(self, service: Service, wall_clock_us: Callable[[], int]) -> None:
        self._service = service
        self._wall_clock_us = wall_clock_us

    async def create(self, caller: Caller, form: TokenForm, key: str = "") -> tuple[Token, str]:
        """Returns the new token and its secret. A repeated request gets the same token, but "" as the secret. Raises
        InvalidRequest, Conflict."""
        now_us, secret = self._wall_clock_us(), new_secret()
        expires_us = form.expires_wall_us or (now_us + form.expires_in_us if form.expires_in_us else 0)
        if expires_us and expires_us <= now_us:
            raise InvalidRequest("expires_at", "has passed", "a time in the future")
        token = Token(
            id=new_id(),
            name=form.name,
            role=form.role,
            sha256=token_hash(secret),
            created_wall_us=now_us,
            expires_wall_us=expires_us,
            jobs=tuple(map(self._uid, form.jobs)) or UNSET,
        )
        stored = await self._service.write(Token, PutToken(token=token, actor=caller.actor), key)
        return stored, secret if stored.sha256 == token.sha256 else ""

    async def remember(self, caller: Caller, parent: Token, name: str) -> Token:
        """Adds a device for a caller who signed in with `parent`. Raises Conflict.

        The name gets a number, so it is unique. In the audit log it must not look like a local token.
        """
        now_us, id_ = self._wall_clock_us(), new_id()
        name = name.capitalize() if f"{name} ".startswith(LOCAL) else name
        device = Token(
            id=id_,
            name=f"{name} #{id_[:6]}",
            role=min(caller.role, parent.role, key=RANKS.index),
            sha256=token_hash(new_secret()),
            created_wall_us=now_us,
            expires_wall_us=min(now_us + DEVICE_US, parent.expires_wall_us or now_us + DEVICE_US),
            parent=parent.sha256,
        )
        return await self._service.write(Token, PutToken(token=device, actor=caller.actor))

    def _uid(self, name: str) -> int:
        if uid := self._service.job_uid(name):
            return uid
        raise InvalidRequest("jobs", f"no job named {name!r}", "create the job first")

    def job_names(self, token: Token) -> list[str]:
        """The current names of the jobs of a job token. Deleted jobs are left out."""
        return sorted(view.job.name for view in map(self._service.job_by_uid, token.jobs or ()) if view)

    async def revoke(self, caller: Caller, token_id: str, key: str = "") -> Token:
        """Raises NotFound."""
        return await self._service.write(Token, RevokeToken(id=token_id, actor=caller.actor), key)
