"""Remote calls between agents: chunked responses, retries, and the errors that a caller gets without a response."""

from __future__ import annotations

import asyncio

import pytest

from meshcron.errors import NoLeader, OutcomeUnknown, TooLarge
from meshcron.formats.messages import Call, Message, Reply
from meshcron.runtime.peers.rpc import BODY_BYTES_MAX, CHUNK_BYTES, ENDED, OUTPUT, RemoteCalls, RpcResponse
from meshcron.runtime.tasks import Tasks
from tests.unit import virtual_time

BODY = b"x" * (CHUNK_BYTES + 1)


async def serve(sender: str, call: Call) -> RpcResponse:
    """Respond with a header that describes the call. A GET also gets a body of several chunks."""
    body = BODY if call.method == "GET" else b"x"
    return RpcResponse(200, {"asked": f"{sender} {call.method} {call.path}"}, body, 7)


class Pair:
    """The agents a and b, and the messages between them. `cut` drops the calls, and `mute` drops the responses."""

    def __init__(self) -> None:
        self.tasks = Tasks()
        self.sent: list[Message] = []
        self.more = asyncio.Event()
        self.asked: list[str] = []
        self.cut = False
        self.mute = False
        self.a = RemoteCalls(self._from_a, self._serve, self.tasks, incarnation=1)
        self.b = RemoteCalls(self._from_b, self._serve, self.tasks, incarnation=2)

    async def _serve(self, sender: str, call: Call) -> RpcResponse:
        self.asked.append(call.path)
        return await serve(sender, call)

    def _from_a(self, to: str, message: Message) -> None:
        self.sent.append(message)
        self.more.set()
        if isinstance(message, Call) and not self.cut:
            self.b.on_call("a", message)

    def _from_b(self, to: str, message: Message) -> None:
        if isinstance(message, Reply) and not self.mute:
            self.a.on_reply("b", message)

    def ask(self, method: str = "POST", **headers: str) -> asyncio.Task[RpcResponse | None]:
        """Send a call from a to b, which considers itself the leader."""
        return asyncio.ensure_future(self.a.ask("b", method, "/", headers))

    def replay(self, call: Message) -> list[int]:
        """Deliver a duplicate of a call to b, and return the statuses of its replies."""
        assert isinstance(call, Call)
        statuses: list[int] = []
        send = self.b._send
        self.b._send = lambda _to, reply: statuses.append(reply.status) if isinstance(reply, Reply) else None
        self.b.on_call("a", call)
        self.b._send = send
        return statuses

    async def until_sent(self, count: int) -> None:
        """Wait until a has sent this many messages, and then stop dropping messages in both directions."""
        async with asyncio.timeout(10):
            while len(self.sent) < count:
                self.more.clear()
                await self.more.wait()
        self.cut = self.mute = False


def test_a_response_of_several_chunks_arrives_complete() -> None:

    async def scenario() -> None:
        pair = Pair()
        response = await pair.a.ask("b", "GET", "/v1/jobs", {})
        assert response == RpcResponse(200, {"asked": "a GET /v1/jobs"}, BODY, 7)
        await pair.tasks.close()

    virtual_time.run(scenario())


@pytest.mark.parametrize(("method", "error"), [("POST", OutcomeUnknown), ("GET", NoLeader), (OUTPUT, NoLeader)])
def test_a_call_fails_at_once_when_its_recipient_exits(method: str, error: type[Exception]) -> None:
    """The caller does not wait for the timeout. The exit of another agent does not affect the call."""

    async def scenario() -> None:
        pair = Pair()
        pair.cut = True
        pending = asyncio.ensure_future(pair.a.ask("b", method, "/", {}))
        await asyncio.sleep(0)
        assert pair.sent
        pair.a.on_peer_gone("c")
        await asyncio.sleep(0)
        assert not pending.done()
        pair.a.on_peer_gone("b")
        with pytest.raises(error, match="its agent has exited"):
            await pending
        await pair.tasks.close()

    virtual_time.run(scenario())


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_call_that_was_lost_is_sent_again(method: str) -> None:
    """A call can be lost when the other agent refuses the connection because it does not know the caller yet."""

    async def scenario() -> None:
        pair = Pair()
        pair.a.record_incarnation("b", 2)
        pair.cut = True
        pending = asyncio.ensure_future(pair.a.ask("b", method, "/", {}))
        await pair.until_sent(2)
        response = await pending
        assert response is not None
        assert response.status == 200
        assert pair.asked == ["/"]
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_a_write_whose_response_was_lost_is_applied_once() -> None:
    """The resent call gets the stored response to the first one."""

    async def scenario() -> None:
        pair = Pair()
        pair.a.record_incarnation("b", 2)
        pair.mute = True
        pending = asyncio.ensure_future(pair.a.ask("b", "POST", "/", {}))
        await pair.until_sent(1)
        pair.mute = True
        await pair.until_sent(2)
        response = await pending
        assert response is not None
        assert response.status == 200
        assert pair.asked == ["/"]
        await pair.tasks.close()

    virtual_time.run(scenario())


@pytest.mark.parametrize("bound", ["KEPT_MAX", "KEPT_BYTES_MAX"])
def test_an_agent_caches_a_limited_number_of_responses_to_calls_from_other_agents(
    bound: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An agent caches its responses, so that it can answer a duplicate call without executing it again. At the limit,
    it drops the oldest responses. Duplicates of those calls are refused."""
    monkeypatch.setattr(f"meshcron.runtime.peers.rpc.{bound}", 3)

    async def scenario() -> None:
        pair = Pair()
        for _ in range(10):
            await pair.a.ask("b", "POST", "/", {})
        assert [pair.replay(call) for call in pair.sent] == [[ENDED]] * 7 + [[200]] * 3
        assert len(pair.asked) == 10
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_a_duplicate_call_is_not_executed_after_a_long_suspension(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader applies a write, and is suspended for an hour while a duplicate waits in its queue. The duplicate gets
    the stored response."""

    async def scenario() -> None:
        pair = Pair()
        await pair.ask()
        loop, real = asyncio.get_running_loop(), asyncio.get_running_loop().time
        monkeypatch.setattr(loop, "time", lambda: real() + 3600)
        for _ in range(3):
            await asyncio.sleep(0)  # run the timers that expired meanwhile
        assert pair.replay(pair.sent[0]) == [200]
        assert pair.asked == ["/"]
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_the_ids_of_calls_to_other_agents_keep_increasing_after_the_caller_restarts() -> None:
    """An agent remembers only recent calls, and treats a call with a lower ID as an old duplicate. So a restarted
    caller must use higher IDs than before."""

    async def scenario() -> None:
        pair = Pair()
        for _ in range(20):
            await pair.ask()
        pair.a = RemoteCalls(pair._from_a, pair._serve, pair.tasks, incarnation=10)
        await pair.ask()
        ids = [call.call_id for call in pair.sent if isinstance(call, Call)]
        assert ids == sorted(set(ids))
        assert len(pair.asked) == 21
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_an_agent_limits_the_number_of_concurrent_calls_from_each_other_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """One agent has reached its limit of unfinished calls, so its next call gets 503 and is never executed. Calls from
    other agents are still served. When its calls finish, the first agent is served again."""
    monkeypatch.setattr("meshcron.runtime.peers.rpc.OPEN_MAX", 3)

    async def scenario() -> None:
        pair, free = Pair(), asyncio.Event()

        async def slow(sender: str, call: Call) -> RpcResponse:
            await free.wait()
            return await pair._serve(sender, call)

        pair.b = RemoteCalls(pair._from_b, slow, pair.tasks, incarnation=2)
        open_calls = [pair.ask() for _ in range(3)]
        refused, read = await pair.ask(), await pair.ask("GET")
        for response in (refused, read):
            assert response is not None
            assert (response.status, response.headers["Retry-After"]) == (503, "1")
            assert b"no_leader" in response.body
        pair.b.on_call("c", Call(call_id="1", method="POST", path="/of-c", headers={}))
        free.set()
        assert [one.status for one in await asyncio.gather(*open_calls) if one] == [200] * 3
        assert pair.replay(pair.sent[3]) == [ENDED]
        assert sorted(pair.asked) == ["/", "/", "/", "/of-c"]
        served = await pair.ask()
        assert served is not None
        assert served.status == 200
        await pair.tasks.close()

    virtual_time.run(scenario())


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (NoLeader("starting"), 503, b"no_leader"),
        (OutcomeUnknown("late"), 503, b"outcome_unknown"),
        (KeyError(), 500, b"internal"),
    ],
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_an_exception_in_the_handler_becomes_an_error_response(
    method: str, error: Exception, status: int, code: bytes
) -> None:
    """The status and error code are those of the API, both for an agent that is still starting and for a bug."""

    async def scenario() -> None:
        pair = Pair()

        async def fails(_sender: str, _call: Call) -> RpcResponse:
            raise error

        pair.b = RemoteCalls(pair._from_b, fails, pair.tasks, incarnation=2)
        response = await pair.ask(method)
        assert response is not None
        assert (response.status, "Retry-After" in response.headers) == (status, status == 503)
        assert code in response.body
        await pair.tasks.close()

    virtual_time.run(scenario())


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_call_to_the_old_leader_is_abandoned_when_a_new_leader_is_known(method: str) -> None:
    """An agent has sent a request to a leader that hangs, and then learns of a new leader. It stops waiting. A read or
    an idempotent write can then be retried, and any other write fails with `OutcomeUnknown`."""

    async def scenario() -> None:
        pair = Pair()
        pair.a.on_leader_changed("b")
        pair.cut = True
        plain, keyed, output = pair.ask(method), pair.ask(method, **{"Idempotency-Key": "k"}), pair.ask(OUTPUT)
        await asyncio.sleep(0)
        pair.a.on_leader_changed("")
        pair.a.on_leader_changed("c")
        assert await keyed is None
        if method == "GET":
            assert await plain is None
        else:
            with pytest.raises(OutcomeUnknown, match="no longer the leader"):
                await plain
        assert not output.done()
        pair.a.on_peer_gone("b")
        with pytest.raises(NoLeader):
            await output
        assert await pair.ask(method) is None  # not even sent to the old one
        assert len(pair.sent) == 3
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_a_late_response_from_the_old_leader_is_accepted() -> None:
    """During a handover, the response may still be in transit when the caller learns of the new leader."""

    async def scenario() -> None:
        pair = Pair()
        pair.cut = True
        pending = pair.ask()
        await asyncio.sleep(0)
        pair.a.on_leader_changed("c")
        for _ in range(3):
            await asyncio.sleep(0)
        (call,) = pair.sent
        assert isinstance(call, Call)
        pair.b.on_call("a", call)
        response = await pending
        assert response is not None
        assert response.status == 200
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_an_oversized_request_body_is_refused() -> None:
    """The call fails at once, instead of waiting for a response to a message that was never sent."""

    async def scenario() -> None:
        pair = Pair()
        with pytest.raises(TooLarge):
            await pair.a.ask("b", "POST", "/", {}, b"x" * (BODY_BYTES_MAX + 1))
        assert pair.sent == []

    virtual_time.run(scenario())


def test_an_oversized_response_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller stops collecting chunks at the size limit."""
    monkeypatch.setattr("meshcron.runtime.peers.rpc.RESPONSE_BYTES_MAX", CHUNK_BYTES)

    async def scenario() -> None:
        pair = Pair()
        with pytest.raises(NoLeader, match="its response exceeds"):
            await pair.ask("GET")
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_a_restarted_agent_rejects_a_write_sent_to_its_previous_process() -> None:
    """The previous process may have applied the write already."""

    async def scenario() -> None:
        pair = Pair()
        pair.a.record_incarnation("b", 1)
        with pytest.raises(OutcomeUnknown, match="restarted"):
            await pair.a.ask("b", "POST", "/", {})
        assert pair.asked == []
        await pair.tasks.close()

    virtual_time.run(scenario())


def test_a_write_is_not_resent_if_the_caller_could_not_detect_a_restart_of_the_recipient() -> None:
    """A write gets no response, and the caller does not know the recipient's start number. A recipient that has
    restarted would not recognize the duplicate, and would apply the write twice."""

    async def scenario() -> None:
        pair = Pair()
        pair.cut = True
        with pytest.raises(OutcomeUnknown, match=r"no response from the leader \(b\): timed out after 6 s"):
            await pair.a.ask("b", "POST", "/", {})
        assert len(pair.sent) == 1
        with pytest.raises(NoLeader, match=r"^no response from the leader \(b\): timed out after 6 s"):
            await pair.a.ask("b", "GET", "/", {})
        await pair.tasks.close()

    virtual_time.run(scenario())
