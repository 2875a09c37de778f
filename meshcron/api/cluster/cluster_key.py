"""Handlers that show which cluster key each machine uses, and rotate that key. No response contains a key."""

from __future__ import annotations

from collections.abc import Awaitable

from msgspec import Struct
from msgspec.structs import asdict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.domain.rotation import KeyReport, MachineKey
from meshcron.errors import InvalidRequest, NoLeader
from meshcron.service.admin.tokens import has_initial_token, refuse_initial_token
from meshcron.service.schema import fields
from meshcron.vault import Vault


class KeyOfMachine(Struct, frozen=True):
    """The cluster key of one machine. The strings are empty if it is offline or has not responded."""

    name: str
    online: bool
    fingerprint: str
    source: str
    problem: str
    old_keys: str


class KeyStatus(Struct, frozen=True):
    """The fingerprint of the cluster key, and the key of each machine."""

    fingerprint: str
    machines: list[KeyOfMachine]
    ledger: str


class Fingerprint(Struct, frozen=True):
    """The public identifier of a cluster key."""

    fingerprint: str


class Rotated(Fingerprint, frozen=True):
    """The new cluster key, and whether this request has revoked the initial admin token."""

    admin_token_revoked: bool


class NoMachines:
    """The `Rotator` of an API without an agent."""

    def needs_leader(self) -> bool:
        return False

    async def machines(self) -> list[MachineKey]:
        return []

    async def rotate(self, fingerprint: str, actor: str, request: str) -> str:  # noqa: ARG002 - as in Rotator
        raise NoLeader("this API has no agent that could rotate the key")

    async def reencrypt_etcd(self, other: Vault) -> None:
        """There is no etcd."""


class ClusterKeyHandler(Handler):
    def prepare(self) -> Awaitable[None] | None:
        """Also forwards the request on a replica, if only the leader can ask all machines."""
        if forwarding := super().prepare():
            return forwarding
        forwarder = self.context.forwarder
        if forwarder is None or self.auth_result.via or not self.context.rotator.needs_leader():
            return None
        leader = forwarder.where()
        return self.forward_to(forwarder, leader, *self.forwarded_request()) if leader else None

    @operation(Section.SECRETS, "admin", "Show the cluster key status of each machine")
    async def get(self) -> KeyStatus:
        found = await self.context.rotator.machines()
        machines = [
            KeyOfMachine(machine.name, bool(machine.key), **asdict(machine.key or KeyReport())) for machine in found
        ]
        agent = self.context.service.cluster.agent_view()
        return KeyStatus(agent.fingerprint, machines, agent.ledger)


class RotateHandler(Handler):
    @operation(Section.SECRETS, "admin", "Rotate the cluster key", body=Fingerprint)
    async def post(self) -> Rotated:
        """Takes the fingerprint of the key to replace, so that a repeated request does not rotate twice.

        Also revokes the initial admin token, so the request needs another one.
        """
        given = self.body().get("fingerprint")
        if not given:
            raise InvalidRequest("fingerprint", "is missing", "send the fingerprint that GET /v1/cluster-key returns")
        refuse_initial_token(self.caller)
        had_token = has_initial_token(self.context.service)
        fingerprint = await self.context.rotator.rotate(fields.line()(given, "fingerprint"), self.actor, self.key)
        return Rotated(fingerprint, admin_token_revoked=had_token)
