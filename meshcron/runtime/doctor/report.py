"""The agent's part of `meshcron doctor`: it probes the ports of the other members, and asks them to probe its own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus

import msgspec

from meshcron.core.agent import Agent
from meshcron.core.clocks import AGREE_US, agreed_wall_us
from meshcron.core.members.ring import misses_heartbeats, to_hear
from meshcron.domain.diagnosis import Diagnosis, MachineReport, PortResult
from meshcron.domain.model import Instant
from meshcron.domain.notices import is_sometimes_offline
from meshcron.errors import NoLeader, OutcomeUnknown
from meshcron.formats.messages import Call, MemberInfo
from meshcron.runtime.peers.mesh import Mesh, MeshSettings
from meshcron.runtime.peers.rpc import PROBE, RpcResponse
from meshcron.runtime.status import AgentStatus
from meshcron.runtime.version_warnings import held_back
from meshcron.service.cluster_views import FAILED

MEMBERS_AT_ONCE = 20
"""How many members are probed at the same time. Each takes about 30 file descriptors."""

Results = tuple[PortResult, ...]


class Reporter:
    """Builds this agent's diagnosis for `meshcron doctor`."""

    def __init__(
        self, agent: Agent, status: AgentStatus, mesh: Mesh, settings: MeshSettings, now: Callable[[], Instant]
    ) -> None:
        self._agent = agent
        self._status = status
        self._mesh = mesh
        self._settings = settings
        self._now = now
        self._own = agent.known.profile().node_id
        self._probing = asyncio.Semaphore(MEMBERS_AT_ONCE)
        self._answering = asyncio.Semaphore(MEMBERS_AT_ONCE)  # separate, or two agents could deadlock

    async def diagnose(self) -> Diagnosis:
        """Probe all connections, then describe the current state. Blocked ports make this take several seconds."""
        others = [member for member in self._agent.roster() if member.node_id != self._own]
        results = await asyncio.gather(*map(self._both_directions, others))
        probed = {member.node_id: result for member, result in zip(others, results, strict=True)}
        view, (machines, clocks_agree) = self._status.agent_view(), self._machines(probed)
        upgrade = held_back(self._agent, self._now())
        return Diagnosis(
            id=self._own,
            name=view.name,
            version=view.version,
            fingerprint=view.fingerprint,
            why_no_writes=self._status.why_no_writes() or "",
            warnings=self._status.warnings(),
            mdns=self._settings.mdns,
            mdns_interfaces=self._settings.mdns_interfaces,
            join=tuple((address.host, address.port) for address in self._settings.join),
            clocks_agree=clocks_agree,
            machines=machines,
            ledger=view.ledger,
            etcd=view.etcd,
            held_back=upgrade.message,
            held_back_remedy=upgrade.remedy,
        )

    async def answer(self, sender: str, _call: Call) -> RpcResponse:
        """Handle another member's PROBE request: try to connect to that member's ports, and return the results.

        The request cannot name any other target.
        """
        member = self._agent.known.member(sender)
        async with self._answering:
            results = await self._mesh.probe(member) if member else ()
        return RpcResponse(HTTPStatus.OK, {}, msgspec.json.encode(results), 0)

    def _machines(self, probed: dict[str, tuple[Results, Results]]) -> tuple[tuple[MachineReport, ...], bool]:
        """Return a report on each member, and whether the voters' clocks agree."""
        agent, views, now = self._agent, self._status.member_views(), self._now()
        ahead_us = {view.node_id: view.clock_skew_ms * 1000 for view in views if agent.is_heard(view.node_id, now)}
        voters = [view.node_id for view in views if view.voter]
        voters_us = [ahead_us[node_id] for node_id in voters if node_id in ahead_us]
        median_us = agreed_wall_us(voters_us, len(voters))
        errors_us = {} if median_us is None else {node_id: ahead - median_us for node_id, ahead in ahead_us.items()}
        wrong_ms = {node_id: error // 1000 for node_id, error in errors_us.items() if abs(error) > AGREE_US}
        addresses = {member.node_id: self._mesh.hosts(member) for member in agent.roster()}
        machines = tuple(
            MachineReport(
                id=view.node_id,
                name=view.name,
                own=view.node_id == self._own,
                online=view.status != FAILED,
                sometimes_offline=is_sometimes_offline((agent.shared.descriptions.of(view.node_id) or view).facts),
                voter=view.voter,
                can_vote=view.can_vote,
                leader=view.leader,
                version=view.version,
                protocol=view.protocol,
                refused=view.is_refused,
                closed=view.node_id in agent.ring.closed and not view.voter,
                addresses=addresses[view.node_id],
                clock_ahead_ms=view.clock_skew_ms if view.node_id in ahead_us else None,
                clock_error_ms=wrong_ms.get(view.node_id, 0),
                outbound=probed.get(view.node_id, ((), ()))[0],
                inbound=probed.get(view.node_id, ((), ()))[1],
            )
            for view in views
        )
        return machines, max(voters_us, default=0) - min(voters_us, default=0) <= AGREE_US or median_us is not None

    async def _both_directions(self, member: MemberInfo) -> tuple[Results, Results]:
        async with self._probing:
            outbound, inbound = await asyncio.gather(self._mesh.probe(member), self._ask(member.node_id))
        return outbound, inbound or self._from_heartbeat(member.node_id)

    async def _ask(self, node_id: str) -> Results:
        """Ask a member to probe this agent's ports.

        Returns nothing if the call cannot get through.
        """
        beat = self._agent.ring.beat_of(node_id)
        if not self._mesh.is_connected(node_id) or (beat is not None and self._own in beat.unreached):
            return ()
        agent = self._agent
        dials_us = node_id in agent.known.log_holders() or self._own in to_hear(node_id, agent.roster(), agent.leader)
        if not dials_us:  # in a large cluster
            return ()
        try:
            response = await self._mesh.calls.ask(node_id, PROBE, "/", {})
            return (
                msgspec.json.decode(response.body, type=Results)
                if response and response.status == HTTPStatus.OK
                else ()
            )
        except NoLeader, OutcomeUnknown, msgspec.MsgspecError:
            return ()

    def _from_heartbeat(self, node_id: str) -> Results:
        """Return the ports of this agent that a member's heartbeats report as unreachable."""
        ring, ours = self._agent.ring, self._agent.endpoint
        beat = ring.beat_of(node_id)
        if beat is None or not (self._agent.is_heard(node_id, self._now()) and ring.cannot_reach_us(node_id)):
            return ()
        mesh, pub = PortResult("mesh", ours.mesh_port, "failed"), PortResult("pub", ours.pub_port, "failed")
        return (mesh,) * (self._own in beat.unreached) + (pub,) * misses_heartbeats(beat, self._own)
