"""Handlers that create, list and revoke invitations. A code is shown once, and is stored nowhere."""

from __future__ import annotations

from collections.abc import Iterable
from http import HTTPStatus
from itertools import chain, zip_longest
from typing import ClassVar

from meshcron.api.access import auth
from meshcron.api.base.handler import Handler
from meshcron.api.schema import fields
from meshcron.api.schema.bodies import JsonObject
from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.invitations import LIFETIME_MAX_US, LIFETIME_US, USES_MAX, Invitation, invitation_of
from meshcron.domain.model import DAY_US, SECOND_US, Resource
from meshcron.errors import InvalidRequest
from meshcron.formats.invitation_code import SECRET_BYTES, InvitationCode, cluster_tag
from meshcron.service.cluster_views import ALIVE, MemberView
from meshcron.text.times import instant_text
from meshcron.vault import public_key_of

GATES_MAX = 8
"""The most addresses in a code: all of one machine. Each makes the code 11 characters longer."""


class InvitationsHandler(Handler):
    """`GET`, `POST /v1/invitations`."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}

    async def get(self) -> None:
        """Every invitation, oldest first, without its code."""
        stored = sorted(self.context.service.resources("invitation"), key=lambda r: invitation_of(r).created_wall_us)
        await self.show_table([_shown(self, each) for each in stored])

    async def post(self) -> None:
        """Creates an invitation. Only this response has its `code`; the response to a repeated request has none."""
        uses, lifetime_us = _limits(self.optional_body())
        service, now_us = self.context.service, self.context.wall_clock_us()
        agent = service.agent()
        code = InvitationCode(
            gate_key=self.context.settings.gate_key(),
            secret=auth.random_bytes(SECRET_BYTES),
            cluster_tag=cluster_tag(agent.cluster),
            gates=_gates(service.members()),
        )
        resource = Invitation(
            credential=public_key_of(code.credential).hex(),
            fingerprint=agent.fingerprint,
            uses=uses,
            created_wall_us=now_us,
            expires_wall_us=now_us + lifetime_us,
            created_by=self.actor,
        ).resource
        stored = await service.put_resource(PutResource(resource, self.actor), self.key)
        self.set_header("Location", f"/v1/invitations/{stored.name}")
        self.show(_shown(self, stored) | ({"code": code.text} if stored == resource else {}), HTTPStatus.CREATED)


class InvitationHandler(Handler):
    """`DELETE /v1/invitations/{id}`."""

    NEEDS: ClassVar = {"DELETE": "admin"}

    async def delete(self, id_: str) -> None:
        """Revokes the invitation. Machines that have used it stay members."""
        command = DeleteResource("invitation", id_, self.actor)
        self.show(_shown(self, await self.context.service.delete_resource(command, self.key)))


def _limits(body: JsonObject) -> tuple[int, int]:
    """The number of uses and the lifetime that a body asks for. Raises InvalidRequest."""
    given = {key: value for key, value in body.items() if value is not None}
    if unknown := sorted(given.keys() - {"uses", "expires_in"}):  # a misspelled limit must not be ignored
        raise InvalidRequest(unknown[0], "is not a field of an invitation", "the fields are uses and expires_in")
    lifetime_us = fields.duration(given["expires_in"], "expires_in") if "expires_in" in given else LIFETIME_US
    if not SECOND_US <= lifetime_us <= LIFETIME_MAX_US:
        raise InvalidRequest("expires_in", f"is not between 1s and {LIFETIME_MAX_US // DAY_US}d", "such as 1h")
    return fields.whole(1, USES_MAX)(given.get("uses", 1), "uses"), lifetime_us


def _gates(members: Iterable[MemberView]) -> tuple[tuple[str, int], ...]:
    """The gates of the online voters, the leader first: the best address of each, then the second best, and so on."""
    voters = [one for one in members if one.leader or (one.voter and one.status == ALIVE)]
    voters.sort(key=lambda one: not one.leader)
    return tuple(gate for gate in chain(*zip_longest(*(one.gates for one in voters))) if gate)[:GATES_MAX]


def _shown(handler: Handler, resource: Resource) -> JsonObject:
    invitation, context = invitation_of(resource), handler.context
    return {
        "id": invitation.id,
        "state": invitation.state(context.service.agent().fingerprint, context.wall_clock_us()),
        "uses": invitation.uses,
        "used_by": [use.name for use in invitation.used_by],
        "created_at": instant_text(invitation.created_wall_us),
        "created_by": invitation.created_by,
        "expires_at": instant_text(invitation.expires_wall_us),
    }
