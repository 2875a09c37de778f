"""Test notifications, which every agent that can become the leader sends."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from meshcron.core.agent import Agent
from meshcron.domain.notices import Message, Notice, Receiver, ReceiverTestResult
from meshcron.errors import OutcomeUnknown
from meshcron.formats.messages import Call, MemberInfo
from meshcron.runtime.peers import receiver_tests
from meshcron.runtime.peers.receiver_tests import ReceiverTests
from meshcron.runtime.peers.rpc import TEST_RECEIVER, RemoteCalls, RpcResponse
from meshcron.service.service import Service
from tests.unit import virtual_time

RECEIVER = Receiver(kind="webhook", to="https://example.org/")
MESSAGE = Message(id="m", receiver="ops", notices=(Notice(event="test", job="", at_wall_us=1, agent="one"),))


def member(name: str, *, voter: bool = True) -> MemberInfo:
    return MemberInfo(node_id=f"{name}-node-id", name=name, number=1, public_key="", voter=voter)


class Others:
    """The other agents: `two` sends its notification, and `three` does not respond."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, str]] = []
        """The id of each sent message, and the agent that it names as its sender."""
        members = (member("two"), member("one"), member("three"), member("down"), member("worker", voter=False))
        self.agent = SimpleNamespace(
            leading=False,
            roster=lambda: members,
            ring=SimpleNamespace(failed={"down-node-id"}),
            can_vote=lambda node_id: node_id != "worker-node-id",
        )
        agent, calls, service = cast(Agent, self.agent), cast(RemoteCalls, self), cast(Service, None)
        self.receiver_tests = ReceiverTests(agent, "one-node-id", calls, self.send, service)

    async def send(self, message: Message, receiver: Receiver) -> str:
        assert receiver == RECEIVER
        self.sent.append((message.id, message.notices[0].agent))
        return ""

    async def ask(self, to: str, method: str, path: str, headers: dict[str, str], body: bytes) -> RpcResponse:
        if to == "three-node-id":
            raise OutcomeUnknown("silent")
        call = Call(call_id="c", method=method, path=path, headers=headers, incarnation=1, payload=(body,))
        return await self.receiver_tests.answer("one-node-id", call)


def test_each_voter_sends_a_test_notification_with_its_own_id() -> None:
    """A receiver may drop a message whose id it has already seen."""
    others = Others()
    found = virtual_time.run(others.receiver_tests(MESSAGE, RECEIVER))
    assert [(one.agent, one.error) for one in found] == [
        ("down", "this machine is offline"),
        ("one", ""),
        ("three", "this machine did not respond"),
        ("two", ""),
    ]
    assert sorted(others.sent) == [("m-one-node", "one"), ("m-two-node", "two")]


def test_a_test_notification_to_a_silent_receiver_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without this timeout, the command line would give up before it gets a response."""

    async def scenario(others: Others) -> list[ReceiverTestResult]:
        async def never(message: Message, receiver: Receiver) -> str:
            await asyncio.Event().wait()
            return ""

        others.receiver_tests._send = never
        return await others.receiver_tests(MESSAGE, RECEIVER)

    monkeypatch.setattr(receiver_tests, "SECONDS_MAX", 0.01)
    found = {one.agent: one.error for one in virtual_time.run(scenario(Others()))}
    assert found["one"] == found["two"] == "the delivery timed out after 0.01 s"


def test_a_worker_cannot_request_a_test_notification() -> None:
    """A worker asks another agent to send a test notification to a receiver that the worker supplies. The agent
    refuses, because workers do not store the log and so know no legitimate receiver."""
    others = Others()
    call = Call(
        call_id="c", method=TEST_RECEIVER, path="", payload=(msgspec.json.encode((MESSAGE, RECEIVER)),), **blank()
    )
    response = virtual_time.run(others.receiver_tests.answer("worker-node-id", call))
    assert (response.status, others.sent) == (503, [])


def blank() -> dict[str, Any]:
    return {"headers": {}, "incarnation": 1}
