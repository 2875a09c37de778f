"""The cluster's side of redeeming an invitation.

The leader commits the use of the invitation, and then sends the cluster key.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog

from meshcron.core.agent import Agent
from meshcron.core.members.places import hosts_of
from meshcron.domain.commands import Command, UseInvitation
from meshcron.domain.invitations import Invitation, Use, id_of, invitation_of
from meshcron.errors import InvalidRequest
from meshcron.formats.messages import Granted, Redeem, RedeemPending, RedeemResponse, Refused, other_ledger
from meshcron.net.keys import ClusterKey, raw_key
from meshcron.runtime.tasks import Tasks
from meshcron.text.values import agent_name
from meshcron.vault import seal_for

log = structlog.get_logger("meshcron")


class Issuer:
    """Responds to new machines that want to exchange an invitation for the cluster key.

    A response never waits for a commit. It is `RedeemPending` until the use of the invitation is committed, so the new
    machine must poll.
    """

    def __init__(
        self,
        agent: Agent,
        key: Callable[[], ClusterKey],
        propose: Callable[[Command], Awaitable[object]],
        wall_clock_us: Callable[[], int],
        tasks: Tasks,
    ) -> None:
        """`key` returns the current cluster key."""
        self._agent = agent
        self._key = key
        self._propose = propose
        self._wall_clock_us = wall_clock_us
        self._tasks = tasks
        self._committing: set[str] = set()
        """The IDs of the invitations whose use is being committed. Each has at most one commit in progress."""

    def knows(self, credential: str) -> bool:
        """Whether `credential`, a Z85-encoded public key, belongs to an invitation.

        Used and expired invitations count, so that the client gets a clear error.
        """
        return self._find(credential) is not None

    def answer(self, credential: str, request: Redeem, address: str) -> RedeemResponse:
        """Respond to a request to redeem an invitation: `Granted` with the encrypted cluster key, `RedeemPending` or
        `Refused`.

        `credential` is the invitation's public key, and `address` is where the request came from.
        """
        agent, invitation = self._agent, self._find(credential)
        if invitation is None:
            return Refused("the invitation was revoked")
        if not agent.leading:
            return RedeemPending(self._gates_of_leader())
        use = Use(request.name, request.public_key, self._wall_clock_us())
        if why := self._invalid(request) or invitation.refusal(use, agent.state.members.values()):
            return Refused(why)
        if invitation.was_used_by(use.public_key):
            return Granted(self._sealed_key(request))
        if invitation.id not in self._committing:
            self._committing.add(invitation.id)
            command = UseInvitation(invitation.id, use, f"invitation {invitation.id}@{address}")
            self._tasks.start("invitation", self._commit(command))
        return RedeemPending(self._gates_of_leader())

    def _find(self, credential: str) -> Invitation | None:
        wanted = raw_key(credential).hex()
        resource = self._agent.state.resources.get(("invitation", id_of(wanted)))
        found = invitation_of(resource) if resource else None
        return found if found and (found.credential, found.fingerprint) == (wanted, self._key().fingerprint) else None

    def _invalid(self, request: Redeem) -> str:
        """Return an error message if the request's name, key, protocol version or ledger is unacceptable, otherwise "".

        Such a request does not use up the invitation.
        """
        try:
            self._sealed_key(request)
            if not request.name or agent_name("name", request.name) != request.name:
                return "the machine's name is not valid"
        except ValueError, InvalidRequest:
            return "the machine's name or key is not valid"
        if request.protocol < (protocol := self._agent.state.protocol):
            return f"the cluster speaks protocol {protocol}, this machine only {request.protocol}; upgrade meshcron"
        if request.ledger not in (None, self._agent.state.ledger):
            return other_ledger(self._agent.state.ledger)
        return ""

    def _sealed_key(self, request: Redeem) -> str:
        return seal_for(raw_key(request.public_key), self._key().text)

    def _gates_of_leader(self) -> tuple[tuple[str, int], ...]:
        leader = next((member for member in self._agent.roster() if member.node_id == self._agent.leader), None)
        if leader is None or leader.endpoint is None:
            return ()
        return tuple((host, leader.endpoint.gate_port) for host in hosts_of(leader))

    async def _commit(self, command: UseInvitation) -> None:
        """Commit the use of an invitation.

        A failure is ignored: the client's next request is rejected or triggers a retry.
        """
        try:
            if not isinstance(await self._propose(command), Exception):
                log.info("an invitation was used", invitation=command.id, machine=command.use.name)
        finally:
            self._committing.discard(command.id)
