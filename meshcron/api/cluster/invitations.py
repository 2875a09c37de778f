"""Handlers that create, list and revoke invitations."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.context import Context
from meshcron.api.base.handler import Handler
from meshcron.api.base.limits import ENDS, Limit
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, LOCATION, PAGE
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.invitations import LIFETIME_MAX_US, LIFETIME_US, USES_MAX, Invitation, InvitationState
from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.schema.json_types import Duration, Time, about
from meshcron.text.times import instant_text

END_LIMIT = Limit(ENDS, 'send {"expires_in": "1h"} in the body', ("expires_in",))


class InvitationJson(TypedDict):
    id: str
    state: InvitationState
    uses: Annotated[int, about("How many machines may use it.")]
    used_by: Annotated[list[str], about("The names of the machines that have used it.")]
    created_at: Time
    created_by: str
    expires_at: Time
    code: NotRequired[Annotated[str, about("The secret for `meshcron join`. Only the response to POST has it.")]]
    prerequisite: NotRequired[Annotated[str, about("With the code, on etcd: what the new machine needs first.")]]


class InvitationInput(TypedDict):
    uses: NotRequired[Annotated[int, about(f"How many machines may use it: 1 (the default) to {USES_MAX}.")]]
    expires_in: NotRequired[Duration]


class InvitationsHandler(Handler):
    @operation(Section.CLUSTER, "admin", "List the invitations", *PAGE)
    def get(self) -> Listing[InvitationJson]:
        return self.table(
            [_invitation_json(self.context, invitation) for invitation in self.context.members.invitations()]
        )

    @operation(
        Section.CLUSTER,
        "admin",
        "Invite a machine",
        IDEMPOTENCY_KEY,
        LOCATION,
        optional_body=InvitationInput,
        statuses=(201,),
        limits=[END_LIMIT],
    )
    async def post(self) -> InvitationJson:
        uses, lifetime_us = invitation_limits(self.optional_body())
        invitation, code = await self.context.members.invite(self.caller, uses, lifetime_us, self.key)
        self.set_header("Location", f"/v1/invitations/{invitation.id}")
        result = _invitation_json(self.context, invitation)
        if code:
            result["code"] = code
        if code and (prerequisite := self.context.members.prerequisite()):
            result["prerequisite"] = prerequisite
        return result


class InvitationHandler(Handler):
    @operation(Section.CLUSTER, "admin", "Revoke an invitation", IDEMPOTENCY_KEY)
    async def delete(self, id_: str) -> InvitationJson:
        return _invitation_json(self.context, await self.context.members.revoke_invitation(self.caller, id_, self.key))


def invitation_limits(body: JsonObject) -> tuple[int, int]:
    """The requested number of uses and lifetime. Raises InvalidRequest."""
    given = {key: value for key, value in body.items() if value is not None}
    if unknown := sorted(given.keys() - InvitationInput.__annotations__.keys()):  # never ignore a misspelled limit
        raise InvalidRequest(unknown[0], "is not a field of an invitation", "send only the fields uses and expires_in")
    lifetime_us = fields.duration(given["expires_in"], "expires_in") if "expires_in" in given else LIFETIME_US
    if not SECOND_US <= lifetime_us <= LIFETIME_MAX_US:
        raise InvalidRequest(
            "expires_in", f"is not between 1s and {LIFETIME_MAX_US // DAY_US}d", "use a duration such as 1h"
        )
    return fields.whole(1, USES_MAX)(given.get("uses", 1), "uses"), lifetime_us


def _invitation_json(context: Context, invitation: Invitation) -> InvitationJson:
    return {
        "id": invitation.id,
        "state": invitation.state(context.service.cluster.agent_view().fingerprint, context.wall_clock_us()),
        "uses": invitation.uses,
        "used_by": [use.name for use in invitation.used_by],
        "created_at": instant_text(invitation.created_wall_us),
        "created_by": invitation.created_by,
        "expires_at": instant_text(invitation.expires_wall_us),
    }
