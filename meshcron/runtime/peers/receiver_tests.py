"""Sends a test notification from every agent that may lead, because each may be behind a different firewall."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import msgspec
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.domain.notices import Message, Receiver, ReceiverTestResult
from meshcron.errors import NoLeader, OutcomeUnknown
from meshcron.formats.messages import Call, MemberInfo
from meshcron.runtime.peers.rpc import TEST_RECEIVER, Answered, RemoteCalls, unavailable

SECONDS_MAX = 20.0
"""The timeout of one attempt. The calling agent waits a little longer, and the command line waits 30 s."""

Send = Callable[[Message, Receiver], Awaitable[str]]
"""Sends a message once. Returns why the receiver did not take it; "" = it took it."""

_asked = msgspec.json.Decoder(tuple[Message, Receiver])
_answer = msgspec.json.Decoder(ReceiverTestResult)


class ReceiverTests:
    """Asks the other voters to send a test message, and sends one when they ask."""

    def __init__(self, agent: Agent, node_id: str, calls: RemoteCalls, send: Send) -> None:
        self._agent = agent
        self._node_id = node_id
        self._calls = calls
        self._send = send

    async def __call__(self, message: Message, receiver: Receiver) -> list[ReceiverTestResult]:
        """Have every voter send the message, each with its own id, and return the results."""
        voters = sorted((one for one in self._agent.roster() if one.voter), key=lambda one: one.name)
        return list(await asyncio.gather(*(self._trial(voter, message, receiver) for voter in voters)))

    async def answer(self, sender: str, call: Call) -> Answered:
        """Send a test message for another agent. Only agents that may hold the log know the receivers and may ask."""
        if not self._agent.can_vote(sender):
            return unavailable(NoLeader("only an agent that holds the log may ask for a notification"))
        message, receiver = _asked.decode(b"".join(call.payload))
        trial = await self._try(message.notices[0].agent, message, receiver)
        return Answered(HTTPStatus.OK, {}, msgspec.json.encode(trial), 0)

    async def _trial(self, voter: MemberInfo, message: Message, receiver: Receiver) -> ReceiverTestResult:
        notices = tuple(replace(notice, agent=voter.name) for notice in message.notices)
        theirs = replace(message, id=f"{message.id}-{voter.node_id[:8]}", notices=notices)
        if voter.node_id == self._node_id:
            return await self._try(voter.name, theirs, receiver)
        if voter.node_id in self._agent.ring.failed:
            return ReceiverTestResult(agent=voter.name, said="this agent is down")
        try:
            answer = await self._calls.ask(
                voter.node_id, TEST_RECEIVER, "", {}, msgspec.json.encode((theirs, receiver))
            )
        except (NoLeader, OutcomeUnknown):
            return ReceiverTestResult(agent=voter.name, said="this agent did not answer")
        if answer is None or answer.status != HTTPStatus.OK:
            return ReceiverTestResult(agent=voter.name, said="this agent could not be asked")
        return _answer.decode(answer.body)

    async def _try(self, name: str, message: Message, receiver: Receiver) -> ReceiverTestResult:
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            async with asyncio.timeout(SECONDS_MAX):
                said = await self._send(message, receiver)
        except TimeoutError:
            said = f"the receiver did not take the message within {SECONDS_MAX:g} s"
        return ReceiverTestResult(agent=name, said=said, took_ms=round(1000 * (loop.time() - began)))
