"""Handlers that create, list and revoke API tokens. A token's secret is shown once, and only its hash is stored."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.limits import ENDS, JOBS, Limit
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, LOCATION, PAGE
from meshcron.domain.constants import JOB_ROLE, RANKS, ROLES, USER_ROLE
from meshcron.domain.model import Token
from meshcron.service.schema import forms
from meshcron.service.schema.json_types import Duration, Name, Named, Time, about, one_of
from meshcron.text.times import instant_text

LIMITS = (
    Limit(JOBS, 'send {"jobs": ["deploy"]} in the body, without a role', ("jobs",)),
    Limit(("user", "run_as_user"), 'send {"user": "anna"} in the body, without a role', ("user",)),
    Limit(ENDS, 'send {"expires_in": "1d"} or {"expires_at": TIME} in the body', ("expires_in", "expires_at")),
)


class TokenJson(Named):
    role: Annotated[str, one_of(*RANKS, JOB_ROLE, USER_ROLE)]
    user: NotRequired[Annotated[str, about("With the role user: the Unix user whose jobs the token manages.")]]
    jobs: NotRequired[Annotated[list[str], about("With the role job: the token's jobs, except deleted ones.")]]
    created_at: Time
    expires_at: Time
    node_id: Annotated[str, about("The only agent on which the token is valid, or empty.")]
    device: NotRequired[Annotated[bool, about("True for a browser that the web UI remembers.")]]
    token: NotRequired[Annotated[str, about("The secret. Only the response to POST has it.")]]
    warnings: NotRequired[Annotated[list[str], about("After DELETE: the offline machines that may still accept it.")]]


class TokenInput(TypedDict):
    name: Name
    role: NotRequired[Annotated[str, one_of(*ROLES, JOB_ROLE, USER_ROLE)]]
    user: NotRequired[Annotated[str, about("Instead of a role: the Unix user whose jobs the token manages.")]]
    jobs: NotRequired[Annotated[list[Name], about("Instead of a role: the only jobs that the token can run and read.")]]
    expires_at: NotRequired[Time]
    expires_in: NotRequired[Duration]


class TokensHandler(Handler):
    @operation(Section.SECRETS, "admin", "List the tokens", *PAGE)
    def get(self) -> Listing[TokenJson]:
        tokens, job_names = self.context.service.catalog.tokens(), self.context.tokens.job_names
        return self.table([token_json(token, jobs=job_names(token)) for token in tokens])

    @operation(
        Section.SECRETS,
        "admin",
        "Create a token",
        IDEMPOTENCY_KEY,
        LOCATION,
        body=TokenInput,
        statuses=(201,),
        limits=LIMITS,
    )
    async def post(self) -> TokenJson:
        stored, secret = await self.context.tokens.create(self.caller, forms.token_form(self.body()), self.key)
        self.set_header("Location", f"/v1/tokens/{stored.id}")
        return token_json(stored, secret, self.context.tokens.job_names(stored))


class TokenHandler(Handler):
    @operation(Section.SECRETS, "admin", "Revoke a token", IDEMPOTENCY_KEY)
    async def delete(self, token_id: str) -> TokenJson:
        revoked = await self.context.tokens.revoke(self.caller, token_id, self.key)
        result = token_json(revoked, jobs=self.context.tokens.job_names(revoked))
        if warning := self.context.tokens.revocation_warning(revoked):
            result["warnings"] = [warning]
        return result


def token_json(token: Token, secret: str = "", jobs: Sequence[str] = ()) -> TokenJson:
    """A token without its hash. `jobs` are the names of the jobs of a job token."""
    result: TokenJson = {
        "id": token.id,
        "name": token.name,
        "role": token.role,
        "created_at": instant_text(token.created_wall_us),
        "expires_at": instant_text(token.expires_wall_us),
        "node_id": token.node_id,
    }
    if token.jobs:
        result["role"], result["jobs"] = JOB_ROLE, list(jobs)
    if token.user:
        result["role"], result["user"] = USER_ROLE, token.user
    if token.parent:
        result["device"] = True
    if secret:
        result["token"] = secret
    return result
