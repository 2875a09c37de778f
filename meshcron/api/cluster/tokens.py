"""Handlers that create, list and revoke API tokens. A token's secret is shown once, and only its hash is stored."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from meshcron.api.access import auth
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, LOCATION, PAGE
from meshcron.api.schema import forms
from meshcron.api.schema.bodies import JsonObject
from meshcron.api.schema.json_types import Duration, Name, Named, Time, about, one_of
from meshcron.domain.commands import PutToken, RevokeToken
from meshcron.domain.model import ROLES, Role, Token
from meshcron.errors import InvalidRequest
from meshcron.text.times import instant_text


class TokenJson(Named):
    role: Role
    created_at: Time
    expires_at: Time
    node_id: Annotated[str, about("The only agent on which the token is valid, or empty.")]
    token: NotRequired[Annotated[str, about("The secret. Only the response to POST has it.")]]


class TokenInput(TypedDict):
    name: Name
    role: Annotated[str, one_of(*ROLES)]
    expires_at: NotRequired[Time]
    expires_in: NotRequired[Duration]


class TokensHandler(Handler):
    @operation(Section.SECRETS, "admin", "List the tokens", *PAGE)
    def get(self) -> Listing[TokenJson]:
        return self.table([token_json(each) for each in self.context.service.tokens()])

    @operation(Section.SECRETS, "admin", "Create a token", IDEMPOTENCY_KEY, LOCATION, body=TokenInput, statuses=(201,))
    async def post(self) -> TokenJson:
        stored, secret = await make(self, self.body())
        self.set_header("Location", f"/v1/tokens/{stored.id}")
        return token_json(stored, secret)


class TokenHandler(Handler):
    @operation(Section.SECRETS, "admin", "Revoke a token", IDEMPOTENCY_KEY)
    async def delete(self, token_id: str) -> TokenJson:
        return token_json(await self.context.service.revoke_token(RevokeToken(id=token_id, actor=self.actor), self.key))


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


def token_json(token: Token, secret: str = "") -> TokenJson:
    """A token without its hash."""
    result: TokenJson = {
        "id": token.id,
        "name": token.name,
        "role": token.role,
        "created_at": instant_text(token.created_wall_us),
        "expires_at": instant_text(token.expires_wall_us),
        "node_id": token.node_id,
    }
    if secret:
        result["token"] = secret
    return result
