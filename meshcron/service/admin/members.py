"""Invites, tags, wakes and removes the members of the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain, zip_longest

from meshcron.domain.commands import AssignTags, DeleteResource, PutResource, RemoveMember, WakeMember, WakeResponse
from meshcron.domain.invitations import LIFETIME_US, Invitation, invitation_of
from meshcron.domain.model import Member, Resource
from meshcron.errors import NotFound
from meshcron.formats.invitation_code import SECRET_BYTES, InvitationCode, cluster_tag
from meshcron.service.admin.credentials import random_bytes
from meshcron.service.caller import Caller
from meshcron.service.cluster_views import ALIVE, MemberView
from meshcron.service.service import Service
from meshcron.vault import public_key_of

GATES_MAX = 8
"""The maximum number of addresses in an invitation code. Each makes the code 11 characters longer."""


class Members:
    """`gate_key` returns the current public key of the cluster's gates."""

    def __init__(self, service: Service, wall_clock_us: Callable[[], int], gate_key: Callable[[], bytes]) -> None:
        self._service = service
        self._wall_clock_us = wall_clock_us
        self._gate_key = gate_key

    async def remove(self, caller: Caller, name: str, key: str = "") -> Member:
        """Starts to remove a member permanently, by name or node ID. Raises NotFound, Conflict."""
        return await self._service.write(Member, RemoveMember(name, caller.actor), key)

    async def assign_tags(self, caller: Caller, name: str, tags: dict[str, str | None], key: str = "") -> MemberView:
        """Assigns tags; None removes a tag. Raises NotFound, InvalidRequest, Conflict."""
        member = await self._service.write(Member, AssignTags(name, tags, caller.actor), key)
        for view in self._service.cluster.member_views():
            if view.node_id == member.node_id:
                return view
        raise NotFound("member", name)

    async def wake(self, caller: Caller, name: str, key: str = "") -> WakeResponse:
        """Asks the neighbors of an offline member to send Wake-on-LAN. Raises NotFound, Conflict."""
        return await self._service.write(WakeResponse, WakeMember(name, caller.actor), key)

    def invitations(self) -> list[Invitation]:
        """All invitations, oldest first."""
        return sorted(
            map(invitation_of, self._service.resources("invitation")), key=lambda invitation: invitation.created_wall_us
        )

    async def invite(
        self, caller: Caller, uses: int = 1, lifetime_us: int = LIFETIME_US, key: str = ""
    ) -> tuple[Invitation, str]:
        """Returns a new invitation and its code, which is not stored. A repeated request gets "" as the code."""
        agent, now_us = self._service.cluster.agent_view(), self._wall_clock_us()
        code = InvitationCode(
            gate_key=self._gate_key(),
            secret=random_bytes(SECRET_BYTES),
            cluster_tag=cluster_tag(agent.cluster),
            gates=_gates(self._service.cluster.member_views()),
        )
        resource = Invitation(
            credential=public_key_of(code.credential).hex(),
            fingerprint=agent.fingerprint,
            uses=uses,
            created_wall_us=now_us,
            expires_wall_us=now_us + lifetime_us,
            created_by=caller.actor,
        ).resource
        stored = await self._service.write(Resource, PutResource(resource, caller.actor), key)
        return invitation_of(stored), code.text if stored == resource else ""

    def prerequisite(self) -> str:
        """What a machine needs before it accepts an invitation; "" if nothing. A code carries no configuration."""
        agent = self._service.cluster.agent_view()
        if agent.ledger != "etcd":
            return ""
        return (
            'This cluster uses etcd. On the new machine, first run "meshcron install --no-start" and '
            f'"meshcron config set ledger {agent.etcd.url if agent.etcd else "URL"}", and copy the other ledger_* '
            'settings. For a worker, run "meshcron config set voter never" instead of these settings.'
        )

    async def revoke_invitation(self, caller: Caller, id_: str, key: str = "") -> Invitation:
        """Machines that have used the invitation remain members. Raises NotFound."""
        return invitation_of(await self._service.write(Resource, DeleteResource("invitation", id_, caller.actor), key))


def _gates(members: Iterable[MemberView]) -> tuple[tuple[str, int], ...]:
    """The gates of the online voters, the leader first: the best address of each, then the second best, and so on."""
    voters = [member for member in members if member.leader or (member.voter and member.status == ALIVE)]
    voters.sort(key=lambda voter: not voter.leader)
    return tuple(gate for gate in chain(*zip_longest(*(voter.gates for voter in voters))) if gate)[:GATES_MAX]
