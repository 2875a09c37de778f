"""Handlers that create, list and revoke API tokens. A token's secret is shown once, and only its hash is stored."""

from __future__ import annotations

from http import HTTPStatus
from typing import ClassVar

from meshcron.api.access import auth
from meshcron.api.base.handler import Handler
from meshcron.api.schema import forms, views
from meshcron.api.schema.bodies import JsonObject
from meshcron.domain.commands import PutToken, RevokeToken
from meshcron.domain.model import Token
from meshcron.errors import InvalidRequest


class TokensHandler(Handler):
    """`GET`, `POST /v1/tokens`."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}

    async def get(self) -> None:
        """Every token, oldest first, without its secret or hash."""
        await self.show_table([views.token(each) for each in self.context.service.tokens()])

    async def post(self) -> None:
        """Creates a token. Only this answer holds its secret, as `token`."""
        stored, secret = await make(self, self.body())
        self.set_header("Location", f"/v1/tokens/{stored.id}")
        self.show(views.token(stored) | ({"token": secret} if secret else {}), HTTPStatus.CREATED)


async def make(handler: Handler, body: JsonObject) -> tuple[Token, str]:
    """Creates the token that a body describes, and returns it with its secret. A repeated request gets the same token,
    but "" as the secret. Raises InvalidRequest, Conflict."""
    form = forms.token_form(body)
    now_us = handler.context.wall_clock_us()
    expires_us = form.expires_wall_us or (now_us + form.expires_in_us if form.expires_in_us else 0)
    if expires_us and expires_us <= now_us:
        raise InvalidRequest("expires_at", "has passed", "a time in the future")
    secret = auth.new_secret()
    token = Token(
        id=auth.new_id(),
        name=form.name,
        role=form.role,
        sha256=auth.token_hash(secret),
        created_wall_us=now_us,
        expires_wall_us=expires_us,
    )
    stored = await handler.context.service.put_token(PutToken(token=token, actor=handler.actor), handler.key)
    return stored, secret if stored.sha256 == token.sha256 else ""


class TokenHandler(Handler):
    """`DELETE /v1/tokens/{id}`."""

    NEEDS: ClassVar = {"DELETE": "admin"}

    async def delete(self, token_id: str) -> None:
        """Revokes the token, so that requests with it are refused."""
        revoked = await self.context.service.revoke_token(RevokeToken(id=token_id, actor=self.actor), self.key)
        self.show(views.token(revoked))
