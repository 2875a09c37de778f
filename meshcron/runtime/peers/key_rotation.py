"""Rotates the cluster key while the agents run. The steps and their reasons are in runtime/DESIGN.md."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Protocol

import msgspec
import structlog
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.domain.commands import PutResource
from meshcron.domain.model import Member, Resource
from meshcron.domain.rotation import KIND, NAME, NEEDS_FILE, EtcdKeys, KeyReport, MachineKey, Rotation, rotation_of
from meshcron.errors import Conflict, MeshcronError, NoLeader, OutcomeUnknown, PreconditionFailed, StartRefused
from meshcron.formats.messages import Call
from meshcron.net.keys import ClusterKey, parse_key, raw_key
from meshcron.runtime.credentials import new_key
from meshcron.runtime.peers.key_files import KeyFiles
from meshcron.runtime.peers.rpc import KEY, RemoteCalls, RpcResponse, unavailable
from meshcron.runtime.tasks import Tasks, seconds_to_check
from meshcron.service.admin.tokens import revoke_initial_token
from meshcron.service.cluster_views import FAILED, MemberView
from meshcron.service.keyring import Keyring
from meshcron.service.service import Service
from meshcron.store.files.directory import Identity
from meshcron.vault import LABEL, Vault, open_sealed, seal_for

LOOK_SECONDS = 1.0
"""How often the leader checks for members that lack the current key. A check needs no I/O."""

SEALED_MAX = 200
"""Maximum number of members whose encrypted copy of the key goes into the log.

Each takes 182 of a resource's 64 KiB.
"""

RETIRED_MAX = 256
"""Maximum number of retired keys that are remembered, at 38 bytes each.

A member that missed more rotations must be given the key manually.
"""

log = structlog.get_logger("meshcron")


class EtcdDataKeys(Protocol):
    """Changes which cluster keys decrypt the data in etcd (runtime/etcd/performer.py). Raises StartRefused."""

    async def prepare_rotation(self, new: Vault) -> None: ...
    async def finish_rotation(self) -> None: ...


class KeyRotation:
    """Switches this agent to a new cluster key. On the leader it also generates that key and distributes it."""

    def __init__(
        self,
        *,
        agent: Agent,
        identity: Identity,
        files: KeyFiles,
        service: Service,
        keyring: Keyring,
        calls: RemoteCalls,
        tasks: Tasks,
        use: Callable[[ClusterKey], None],
        etcd: EtcdDataKeys | None = None,
    ) -> None:
        """`use` is called with each new key, to update the components that derive their own keys from it.

        The vault, which encrypts job secrets, is the exception: this class updates it directly. `etcd` is None on
        the embedded log.
        """
        self._agent = agent
        self._identity = identity
        self._files = files
        self._service = service
        self._keyring = keyring
        self._calls = calls
        self._tasks = tasks
        self._use = use
        self._etcd = etcd
        self._newest = files.found.key
        """The newest key that this agent has received. `files` has it once it is saved."""
        self._saving = asyncio.Lock()
        self._rotating = asyncio.Lock()
        self._delivered: dict[str, tuple[int, str]] = {}
        """For each node ID, the member's start number and the key fingerprint of the last successful or pending
        delivery."""
        self._rotated = asyncio.Event()
        self._has_rotation = asyncio.Event()
        """Set once the log has a rotation. Until then, `watch` does not poll."""

    @property
    def _rotation(self) -> Rotation:
        return rotation_of(self._agent.state.resources)

    # On every agent

    def read_log(self) -> None:
        """Switch to the new cluster key if the replicated log has a rotation that replaces this agent's key.

        Secrets can be decrypted with the new key as soon as this returns. The key is saved in the background.
        """
        if (KIND, NAME) not in self._agent.state.resources:
            return
        self._has_rotation.set()
        if self._accept(self._rotation):
            self._tasks.start("new cluster key", self._save())

    async def answer(self, sender: str, call: Call) -> RpcResponse:
        """Handle a KEY call: switch to the key that it carries, if any, and report which key this agent uses."""
        if not self._agent.can_vote(sender):
            return unavailable(NoLeader("only a replica may request the status of the cluster key"))
        if call.payload:
            self._accept(msgspec.json.decode(b"".join(call.payload), type=Rotation))
        return RpcResponse(HTTPStatus.OK, {}, msgspec.json.encode(await self._report()), 0)

    def _accept(self, rotation: Rotation) -> bool:
        """Switch to the new key of a rotation, and return whether this agent did so.

        The rotation must list the current key as retired, so that a late message cannot restore an old key.
        """
        sealed = rotation.sealed.get(self._identity.node_id)
        if sealed is None or self._newest.fingerprint not in rotation.retired:
            return False
        self._newest = parse_key(open_sealed(raw_key(self._identity.secret_key), sealed))
        self._keyring.vault.change_key(self._newest.derive(LABEL))
        return True

    async def _save(self) -> None:
        async with self._saving:
            key = self._newest
            if key == self._files.found.key:
                return
            await asyncio.to_thread(self._files.replace, key)
            self._use(key)
            self._rotated.set()
            log.info("the cluster key was rotated", fingerprint=key.fingerprint)

    async def _report(self) -> KeyReport:
        await self._save()
        return await asyncio.to_thread(self._files.report)

    # For the API

    def needs_leader(self) -> bool:
        """Whether `machines` would miss an online member that only the leader reaches. KEY calls are never relayed."""
        return any(self._calls.needs_relay(member.node_id) for member in self._agent.roster())

    async def machines(self) -> list[MachineKey]:
        """Ask every online member which key it uses."""
        return list(await asyncio.gather(*map(self._machine, self._service.cluster.member_views())))

    async def _machine(self, member: MemberView) -> MachineKey:
        if member.node_id == self._identity.node_id:
            return MachineKey(member.name, await self._report())
        return MachineKey(member.name, await self._ask(member.node_id) if member.status != FAILED else None)

    async def _ask(self, node_id: str, body: bytes = b"") -> KeyReport | None:
        """Ask a member which cluster key it uses, and deliver the new key in `body`, if any.

        Returns None if the member does not respond. Returns an empty report if it rejects the call.
        """
        try:
            response = await self._calls.ask(node_id, KEY, "", {}, body)
        except NoLeader, OutcomeUnknown:
            return None
        if response is not None and response.status == HTTPStatus.OK:
            with suppress(msgspec.MsgspecError):
                return msgspec.json.decode(response.body, type=KeyReport)
        return KeyReport()

    async def rotate(self, fingerprint: str, actor: str, request: str = "") -> str:
        """Replace the cluster key with a new one, and return the new fingerprint. Only the leader can do this.

        `fingerprint` must be that of the current key. A retry with the same idempotency key (`request`) returns the
        same result. Raises Conflict, NoLeader, OutcomeUnknown.
        """
        if self._etcd:
            raise Conflict("fingerprint", *NEEDS_FILE)
        async with self._rotating:
            self.read_log()
            if request and request == self._rotation.request:
                return self._rotation.fingerprint
            old, new = self._newest, new_key()
            self._check(old, fingerprint)
            await revoke_initial_token(self._service, actor)  # first, so that it never creates an invitation to `new`
            if (KIND, NAME) not in self._agent.state.resources:
                # The compare-and-swap below needs a stored resource.
                await self._service.write(Resource, PutResource(Rotation().as_resource()))
            before = self._agent.state.resources[KIND, NAME]
            await self._keyring.prepare_rotation(Vault(new.derive(LABEL)))
            self._check_no_removal()  # again, because a removal may have begun meanwhile
            rotation = replace(self._next_rotation(old, new), request=request)
            try:
                await self._service.write(Resource, PutResource(rotation.as_resource(), actor, replaces=before))
            except PreconditionFailed:
                raise NoLeader("another change was in progress; try again") from None
            self.read_log()
            await self._save()
            return new.fingerprint

    async def reencrypt_etcd(self, other: Vault) -> EtcdKeys | None:
        """Let `other` decrypt the data in etcd too. If `other` is the leader's own key, revoke all other keys instead.

        Returns None on the embedded log. Only the leader can do this. Raises Conflict, NoLeader, OutcomeUnknown.
        """
        if self._etcd is None:
            return None
        if not self._agent.leading:
            raise NoLeader("the leader has changed; try again")
        is_own = other.name == self._keyring.vault.name
        if is_own:
            await self._check_all_have_own_key()
        try:
            await (self._etcd.finish_rotation() if is_own else self._etcd.prepare_rotation(other))
        except StartRefused as error:
            raise OutcomeUnknown(str(error)) from None
        return "one_key" if is_own else "both_keys"

    async def _check_all_have_own_key(self) -> None:
        """An agent exits once its key no longer decrypts the data in etcd."""
        ours = self._files.found.key.fingerprint
        if names := ", ".join(
            machine.name for machine in await self.machines() if machine.key and machine.key.fingerprint != ours
        ):
            why = f"the cluster key of {names} is not {ours}"
            raise Conflict("key", why, "give every machine the new key and restart its agent; nothing was changed")

    def _check(self, ours: ClusterKey, fingerprint: str) -> None:
        if ours.fingerprint in self._rotation.retired:
            why = "the leader has not received the current key"
            raise Conflict("fingerprint", why, "restart its agent, so that another machine becomes the leader")
        if fingerprint != ours.fingerprint:
            why = f"the cluster key is {ours.fingerprint}, not {fingerprint}"
            raise Conflict("fingerprint", why, "it may have been rotated meanwhile; nothing was changed")
        self._check_no_removal()

    def _check_no_removal(self) -> None:
        if names := ", ".join(sorted(member.name for member in self._agent.state.members.values() if member.leaving)):
            why = f"the removal of {names} is not complete, so it could still receive the new key"
            raise Conflict("members", why, 'wait until "meshcron members" no longer lists it; nothing was changed')

    def _next_rotation(self, old: ClusterKey, new: ClusterKey) -> Rotation:
        retired = self._rotation.retired | {old.fingerprint: Vault(old.derive(LABEL)).name}
        members = [member for member in self._agent.state.members.values() if member.can_vote]
        members.sort(key=lambda member: not member.voter)
        sealed = {member.node_id: _sealed_for(member, new) for member in members[:SEALED_MAX]}
        return Rotation(new.fingerprint, dict(list(retired.items())[-RETIRED_MAX:]), sealed)

    # On the leader

    async def watch(self) -> None:
        """Keep checking for a new cluster key, until cancelled.

        While this agent is the leader, also complete the last rotation: send the key to the members, and revoke the old
        keys' access to the secrets.
        """
        self.read_log()
        await self._has_rotation.wait()
        while True:
            self.read_log()
            rotation = self._rotation
            if self._agent.leading and rotation.fingerprint == self._files.found.key.fingerprint:
                self._hand_out(rotation)
                if not self._rotating.locked():
                    with suppress(MeshcronError):  # the next iteration or the next leader retries
                        await self._keyring.finish_rotation(set(rotation.retired.values()))
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds_to_check(LOOK_SECONDS, asyncio.get_running_loop().time())):
                    await self._rotated.wait()
            self._rotated.clear()

    def _hand_out(self, rotation: Rotation) -> None:
        """Send the current key to each online member that has not been sent it since that member last started."""
        for member in self._agent.state.members.values():
            beat = self._agent.ring.beat_of(member.node_id)
            if beat is None or member.leaving or member.node_id in self._agent.ring.failed:
                continue
            delivery = beat.profile.incarnation, rotation.fingerprint
            if self._delivered.get(member.node_id) != delivery:
                self._delivered[member.node_id] = delivery
                self._tasks.start("cluster key", self._deliver(member, rotation, self._files.found.key))

    async def _deliver(self, member: Member, rotation: Rotation, key: ClusterKey) -> None:
        theirs = replace(rotation, sealed={member.node_id: _sealed_for(member, key)})
        if await self._ask(member.node_id, msgspec.json.encode(theirs)) in (None, KeyReport()):
            self._delivered.pop(member.node_id, None)


def _sealed_for(member: Member, key: ClusterKey) -> str:
    return seal_for(raw_key(member.public_key), key.text)
