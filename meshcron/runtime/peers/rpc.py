"""Remote calls between agents: writes go to the leader, and reads of output to the agent that ran the command.

The caller's token travels with the call. The receiver checks it again and trusts no agent.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from types import MappingProxyType

import structlog
from msgspec import Struct

from meshcron.errors import NoLeader, OutcomeUnknown, TooLarge
from meshcron.formats.messages import Call, Message, Reply
from meshcron.runtime.tasks import Tasks

PIECE_BYTES = 256 * 1024
"""Bytes of an answer in one Reply, under the 512 KiB of a message."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""A larger answer is refused, because it has to fit into the memory of both agents."""

CALL_SECONDS = 6.0
"""A little longer than the leader itself waits for a commit."""

REPEAT_SECONDS = 0.25
"""An unanswered call is repeated after this delay, which doubles each time.

A call sent before the other agent accepted us is lost: ZeroMQ drops the queue of a connection whose handshake was
refused.
"""

BODY_BYTES_MAX = 448 * 1024
"""The largest request body. With 64 KiB for the quoted URL and headers, the message has 512 KiB."""

GRACE_SECONDS = 0.1
"""How long to wait for the old leader's answer once a new leader is known. After a hand-over it may still come."""

OUTPUT = "OUTPUT"
"""The method of a call that reads an execution's output: `path` is its id, the headers are offset and most."""

TEST_RECEIVER = "TRIAL"
"""The method of a call that has an agent send a test notification (receiver_tests.py)."""

KEY = "KEY"
"""The method of a call that asks an agent about its cluster key, and may bring a new one (key_rotation.py)."""

PROBE = "PROBE"
"""The method of a call that has an agent connect to the caller's ports (doctor/report.py)."""

DIRECT_SECONDS: Mapping[str, float] = MappingProxyType(
    {OUTPUT: CALL_SECONDS, TEST_RECEIVER: 25.0, PROBE: 8.0, KEY: 3.0}
)
"""The timeouts of the calls that go to one specific agent, not to the leader."""

log = structlog.get_logger("meshcron")


class Answered(Struct, frozen=True):
    """The answer to a call."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    applied_index: int
    """The caller confirms a write only after it has applied this index itself."""


class Unanswered(Struct, frozen=True):
    """There will be no answer. `moved`: because another agent leads."""

    why: str
    moved: bool = False


class PendingCall(Struct):
    """A call on its way."""

    to: str
    for_leader: bool
    done: asyncio.Future[Answered | Unanswered]
    first: Reply | None = None
    pieces: list[bytes] = []
    size: int = 0

    def end(self, how: Answered | Unanswered) -> None:
        """Complete the call. Only the first outcome counts."""
        if not self.done.done():
            self.done.set_result(how)


ENDED = 0
"""The Reply status for an unknown outcome: an earlier incarnation may have run the call, or its answer is gone."""

CALL_DIGITS = 16
"""Hex digits in each half of a call id. The fixed width makes an agent's ids sort in the order of its calls."""

KEY_HEADER = "Idempotency-Key"
"""A write with this header takes effect once, even if the leader changes (core/catalog/state/idempotency.py)."""

READS = frozenset({"GET", "HEAD", OUTPUT, PROBE, KEY})
"""The methods that are safe to repeat."""

OPEN_MAX = 256
"""The most open calls from one agent.

This is four times the callers of the busiest benchmark. With the largest bodies the calls take 112 MiB.
"""

TOO_MANY = f"{OPEN_MAX} requests of this agent wait for the leader already; try again"

Serve = Callable[[str, Call], Awaitable[Answered]]
"""(node id of the asking agent, call) -> the answer."""


class RemoteCalls:
    """Makes calls to other agents and answers theirs. It runs on the loop's thread."""

    def __init__(self, send: Callable[[str, Message], None], serve: Serve, tasks: Tasks, *, incarnation: int) -> None:
        """`incarnation`: this agent's own number, which rises with each start."""
        self._send = send
        self._serve = serve
        self._tasks = tasks
        self._incarnation = incarnation
        self._numbers = count(1)
        self._waiting: dict[str, PendingCall] = {}
        self._incarnations: dict[str, int] = {}
        self._leader = ""
        self._taken = Taken()

    # asking

    def met(self, node_id: str, incarnation: int) -> None:
        """Record the incarnation in which an agent was heard."""
        self._incarnations[node_id] = max(incarnation, self._incarnations.get(node_id, 0))

    def led_by(self, node_id: str) -> None:
        """Set the current leader; "" = none."""
        self._leader = node_id
        if node_id and self._waiting:
            asyncio.get_running_loop().call_later(GRACE_SECONDS, self._move)

    def _move(self) -> None:
        for waiting in self._waiting.values():
            if waiting.for_leader and self._leader not in {"", waiting.to} and not waiting.pieces:
                waiting.end(Unanswered("no longer leads", moved=True))

    async def ask(self, to: str, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> Answered | None:
        """Call another agent: the leader, or for the methods in DIRECT_SECONDS one specific agent.

        Returns None if the leader has changed and the call can safely be repeated at the new leader. If the agent ends
        or does not answer in time, a read raises NoLeader and any other call OutcomeUnknown. Also raises TooLarge.
        """
        if len(body) > BODY_BYTES_MAX:
            raise TooLarge("body", f"is larger than {BODY_BYTES_MAX} bytes", "send it to the leader itself")
        if method not in DIRECT_SECONDS and self._leader not in {"", to}:
            return None
        call_id = f"{self._incarnation:0{CALL_DIGITS}x}{next(self._numbers):0{CALL_DIGITS}x}"
        call = Call(
            call_id=call_id,
            method=method,
            path=path,
            headers=headers,
            incarnation=self._incarnations.get(to, 0),
            payload=(body,) if body else (),
        )
        answer = await self._answer_or_why(call, to)
        if isinstance(answer, Answered):
            return answer
        if answer.moved and (method in READS or headers.get(KEY_HEADER)):
            return None
        if method in READS:
            raise NoLeader(f"the agent that has this data {answer.why}")
        raise OutcomeUnknown(
            f"the leader {answer.why}; the change may be stored now or later, so check before you repeat it"
        )

    async def _answer_or_why(self, call: Call, to: str) -> Answered | Unanswered:
        seconds = DIRECT_SECONDS.get(call.method, CALL_SECONDS)
        waiting = PendingCall(to, call.method not in DIRECT_SECONDS, asyncio.get_running_loop().create_future())
        self._waiting[call.call_id] = waiting
        try:
            async with asyncio.timeout(seconds):
                return await self._answer_to(call, waiting)
        except TimeoutError:
            return Unanswered(f"did not answer within {seconds:g} s")
        finally:
            del self._waiting[call.call_id]

    async def _answer_to(self, call: Call, waiting: PendingCall) -> Answered | Unanswered:
        pause = REPEAT_SECONDS
        self._send(waiting.to, call)
        while call.incarnation or call.method in READS:
            done, _ = await asyncio.wait({waiting.done}, timeout=pause)
            if done:
                break
            pause *= 2
            if not waiting.pieces:
                self._send(waiting.to, call)
        return await waiting.done

    def gone(self, node_id: str) -> None:
        """Fail the pending calls to an agent whose process has ended."""
        for waiting in self._waiting.values():
            if waiting.to == node_id:
                waiting.end(Unanswered("has ended"))

    def answered(self, sender: str, reply: Reply) -> None:
        """A piece of an answer. Pieces of one connection arrive in order; a gap means that one was lost."""
        waiting = self._waiting.get(reply.call_id)
        if waiting is None or waiting.to != sender or waiting.done.done() or reply.number != len(waiting.pieces):
            return
        if reply.number == 0 and reply.status == ENDED:
            waiting.end(Unanswered("was restarted, or has forgotten the request"))
            return
        waiting.first = waiting.first or reply
        piece = b"".join(reply.payload)
        waiting.pieces.append(piece)
        waiting.size += len(piece)
        if waiting.size > RESPONSE_BYTES_MAX:
            waiting.end(Unanswered(f"sent an answer of more than {RESPONSE_BYTES_MAX} bytes"))
        elif reply.last:
            first = waiting.first
            body = b"".join(waiting.pieces)
            waiting.end(Answered(first.status, first.headers, body, first.applied_index))

    # being asked

    def asked(self, sender: str, call: Call) -> None:
        """Handle an incoming call. A call to an earlier incarnation is not run, because it may have run already."""
        key, taken, reads = (sender, call.call_id), self._taken, call.method in READS
        if call.incarnation not in {0, self._incarnation}:
            self._send(sender, _ended(call))
        elif key in taken:
            if (reply := taken.reply_to(key)) is not None:
                self._send(sender, reply)
        elif not reads and taken.may_be_done(key):
            self._send(sender, _ended(call))
        elif taken.is_full(sender):
            if not reads:
                taken.forget(key)  # we answer that nothing was done, so a copy in transit must not run either
            self._send(sender, _pieces(call.call_id, unavailable(NoLeader(TOO_MANY)))[0])
        else:
            taken.begin(key)
            self._tasks.start(f"call of {sender[:8]}", self._answer(sender, call))

    async def _answer(self, sender: str, call: Call) -> None:
        replies = _pieces(call.call_id, await self._served(sender, call))
        for reply in replies:
            self._send(sender, reply)
        key = sender, call.call_id
        if call.method in READS:
            self._taken.end(key)
        else:
            # An answer with several pieces is not kept. If the caller repeats the call, it gets "outcome unknown".
            self._taken.keep(key, replies[0] if len(replies) == 1 else _ended(call))

    async def _served(self, sender: str, call: Call) -> Answered:
        """Serve a call, and turn any exception into an error answer."""
        try:
            return await self._serve(sender, call)
        except (NoLeader, OutcomeUnknown) as error:
            log.warning("a call is refused", method=call.method, sender=sender, why=str(error))
            return unavailable(error)
        except Exception:
            log.exception("a call failed", method=call.method, sender=sender)
            return _error(500, "internal", "the agent that was asked failed; its log has the reason", {})


def _pieces(call_id: str, answer: Answered) -> list[Reply]:
    pieces = [answer.body[at : at + PIECE_BYTES] for at in range(0, len(answer.body), PIECE_BYTES)] or [b""]
    return [
        Reply(
            call_id=call_id,
            number=number,
            last=number == len(pieces) - 1,
            status=answer.status if number == 0 else 0,
            headers=dict(answer.headers) if number == 0 else {},
            applied_index=answer.applied_index if number == 0 else 0,
            payload=(piece,),
        )
        for number, piece in enumerate(pieces)
    ]


def _ended(call: Call) -> Reply:
    return Reply(call_id=call.call_id, number=0, last=True, status=ENDED)


def unavailable(error: NoLeader | OutcomeUnknown) -> Answered:
    """The answer that the API gives to such an error."""
    return _error(503, error.code, str(error), {"Retry-After": "1"})


def _error(status: int, code: str, why: str, headers: dict[str, str]) -> Answered:
    body = {"error": {"code": code, "message": why, "field": "", "hint": ""}}
    return Answered(
        status, {"Content-Type": "application/json; charset=UTF-8", **headers}, json.dumps(body).encode(), 0
    )


KEPT_MAX = 8192
"""The most answers kept. A caller asks again for a lost answer within 4 s; a leader gives under 2,000 a second."""

KEPT_BYTES_MAX = 8 * 1024 * 1024
"""How many bytes their bodies may have together."""

Key = tuple[str, str]
"""(node id of the asking agent, its call id)."""


class Kept(Struct, frozen=True):
    """An answered write."""

    key: Key
    size: int
    """Bytes of the answer's body."""


class Taken:
    """Remembers open and answered calls, to detect duplicates. Limits: OPEN_MAX per member, KEPT_MAX in all."""

    def __init__(self) -> None:
        self._replies: dict[Key, Reply | None] = {}
        """None: the answer is still being made."""
        self._open: Counter[str] = Counter()
        self._kept: deque[Kept] = deque()
        self._kept_bytes = 0
        self._forgotten: dict[str, str] = {}
        """For each agent the highest call id that is not remembered any more."""

    def __contains__(self, key: Key) -> bool:
        return key in self._replies

    def reply_to(self, key: Key) -> Reply | None:
        """The reply to a remembered call; None while it is being answered."""
        return self._replies[key]

    def may_be_done(self, key: Key) -> bool:
        """Whether a write that is not remembered may have arrived before. Such a late copy must not run."""
        sender, call_id = key
        return call_id <= self._forgotten.get(sender, "")

    def is_full(self, sender: str) -> bool:
        """Whether `sender` has reached its limit of open calls."""
        return self._open[sender] >= OPEN_MAX

    def begin(self, key: Key) -> None:
        """This call is being answered from now on."""
        self._replies[key] = None
        self._open[key[0]] += 1

    def end(self, key: Key) -> None:
        """Finish a read. A duplicate of it simply runs again."""
        del self._replies[key]
        self._close(key[0])

    def keep(self, key: Key, reply: Reply) -> None:
        """Finish a write, and keep its reply for duplicates."""
        self._replies[key] = reply
        self._close(key[0])
        kept = Kept(key, sum(map(len, reply.payload)))
        self._kept.append(kept)
        self._kept_bytes += kept.size
        while len(self._kept) > KEPT_MAX or self._kept_bytes > KEPT_BYTES_MAX:
            oldest = self._kept.popleft()
            self._kept_bytes -= oldest.size
            del self._replies[oldest.key]
            self.forget(oldest.key)

    def forget(self, key: Key) -> None:
        """Refuse all later copies of this write, and of older writes that are not remembered."""
        sender, call_id = key
        self._forgotten[sender] = max(call_id, self._forgotten.get(sender, ""))

    def _close(self, sender: str) -> None:
        self._open[sender] -= 1
        if not self._open[sender]:
            del self._open[sender]
