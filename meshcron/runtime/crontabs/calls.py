"""The two questions about crontabs that agents ask each other: a machine's lines, and a machine's linked jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus

import msgspec

from meshcron.core.agent import Agent
from meshcron.domain.crontab_link import is_paused_by_crontab, link_of
from meshcron.domain.model import HOST_TAG, Job, Link
from meshcron.errors import NoLeader
from meshcron.formats.messages import Call
from meshcron.runtime.driver import wall_clock_us
from meshcron.runtime.peers.rpc import CRONTAB, RemoteCalls, RpcResponse, unavailable
from meshcron.runtime.processes.host.crontabs import CrontabReader


class Claim(msgspec.Struct, frozen=True):
    """What a machine must know of a job to decide about its line."""

    link: Link
    obstacle: str
    """Why its line must not return to cron, such as `is disabled`; "" = it may."""
    is_paused: bool
    """Whether its crontab has paused it."""


class CrontabCalls:
    """Asks both questions, and answers them."""

    def __init__(self, agent: Agent, calls: RemoteCalls) -> None:
        self._agent = agent
        self._calls = calls
        self._own = agent.known.profile().node_id
        self._reader = CrontabReader()

    async def active_lines(self, link: Link) -> frozenset[str] | None:
        """The digests of the lines that cron has in a link's crontab; None = unknown."""
        members = self._agent.roster()
        node_id = next((member.node_id for member in members if link.is_on(member.name, member.node_id)), "")
        if node_id == self._own:
            return await self._active_here(link.user, link.file)
        with suppress(NoLeader, msgspec.DecodeError):
            body = msgspec.json.encode([link.user, link.file])
            if node_id and (response := await self._calls.ask(node_id, CRONTAB, "lines", {}, body)):
                return msgspec.json.decode(response.body, type=frozenset[str])
        return None

    async def claims(self, may_ask: bool) -> tuple[Sequence[Claim], bool]:
        """The claims of this machine's jobs, and whether they are all. The standalone jobs come last, so they win."""
        agent, stored = self._agent, None
        if may_ask and agent.is_replica:
            stored = self._claims_of(self._own, (state.job for state in agent.state.jobs.values()))
        elif may_ask and agent.leader:
            with suppress(NoLeader, msgspec.DecodeError):
                if response := await self._calls.ask(agent.leader, CRONTAB, "claims", {}):
                    stored = msgspec.json.decode(response.body, type=list[Claim])
        held = (hold.definition.job for hold in agent.standalone.holds.values() if hold.definition)
        return [*(stored or ()), *self._claims_of(self._own, held)], stored is not None

    async def answer(self, sender: str, call: Call) -> RpcResponse:
        """Respond to another agent. Only a member that may become the leader learns about lines."""
        value: object
        if call.path == "claims" and self._agent.leading:
            value = self._claims_of(sender, (state.job for state in self._agent.state.jobs.values()))
        elif call.path == "lines" and self._agent.can_vote(sender):
            value = await self._active_here(*msgspec.json.decode(b"".join(call.payload), type=tuple[str, str]))
        else:
            return unavailable(NoLeader("this agent cannot answer that"))
        return RpcResponse(HTTPStatus.OK, {}, msgspec.json.encode(value), 0)

    async def _active_here(self, user: str, file: str) -> frozenset[str] | None:
        saved = await asyncio.to_thread(self._reader.read, user, file)
        return saved.active if saved else None

    def _claims_of(self, node_id: str, jobs: Iterable[Job]) -> list[Claim]:
        member, claims = self._agent.known.member(node_id), list[Claim]()
        name = member.name if member else self._agent.shared.settings.name * (node_id == self._own)
        for job in jobs:
            if job.metadata and (link := link_of(job)) and link.is_on(name, node_id):
                is_paused = is_paused_by_crontab(job)
                obstacles = {
                    "is disabled": job.disabled,
                    "is paused": not is_paused and job.paused_until > wall_clock_us(),
                    "was moved to another machine": (job.tags or {}).get(HOST_TAG) != name,
                    "does not follow the crontab": not link.is_required,
                }
                claims.append(
                    Claim(link, next((text for text, applies in obstacles.items() if applies), ""), is_paused)
                )
        return claims
