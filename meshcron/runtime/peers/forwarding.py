"""Forwards API requests to other agents, and answers the requests that they forward.

A request travels unchanged, with its token, and goes through the other agent's own API. So rights are checked in only
one place.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus

import structlog
import ujson

from meshcron.core.agent import Agent
from meshcron.domain.model import Execution
from meshcron.errors import Conflict, NoLeader, OutcomeUnknown, RefusedByMembers
from meshcron.formats.messages import Call
from meshcron.formats.protocol import JOB_KEYS, PROTOCOL
from meshcron.runtime.peers.rpc import OUTPUT, READS, Answered, RemoteCalls, unavailable
from meshcron.runtime.processes.processes import Processes
from meshcron.service.forwarder import USER_HEADER, VIA_HEADER, ForwardedResponse
from meshcron.service.sources import OutputChunk

SHOWN_SECONDS = 5.0
"""How long to wait until a forwarded write is visible here: as long as for a local commit."""

LOOK_SECONDS = 0.002
"""The polling interval during that wait."""

OUTPUT_BYTES_MAX = 256 * 1024
"""Bytes of output in one call."""

ASKS_MAX = 5
"""The most attempts for a request whose leader was replaced. The new leader may not be ready yet."""

BEGIN_SECONDS = 0.2
"""The delay between those attempts. A new leader is ready once an entry of its own is committed."""

REQUEST_SECONDS = 6.0
"""A little longer than the API itself waits for a commit."""

_PAUSE_KEYS = dict.fromkeys(("tag", "jobs", "until", "for"), 3)

LATER_FIELDS: Mapping[str, Mapping[str, int]] = {
    "/v1/jobs": JOB_KEYS,
    "/v1/pause": _PAUSE_KEYS,
    "/v1/unpause": _PAUSE_KEYS,
}
"""Keys that later protocols added to request bodies: path prefix -> key -> protocol."""

HOP_HEADERS = frozenset({"date", "server", "content-length", "connection", "transfer-encoding", "vary"})
"""Response headers that are not forwarded, because each agent sets its own."""

ReadOutput = Callable[[str, int, int], OutputChunk]
"""(execution id, offset, most bytes) -> a piece of output that lies on this machine."""

OwnApi = Callable[[str, str, Mapping[str, str], bytes], Awaitable[ForwardedResponse | None]]
"""(method, uri, headers, body) -> the answer of this agent's API. None = it broke off, or is too large for a call."""


log = structlog.get_logger("meshcron")


class MeshForwarder:
    """The calling side: implements the API's Forwarder."""

    def __init__(
        self,
        agent: Agent,
        node_id: str,
        calls: RemoteCalls,
        own_token: str,
        *,
        auth_on: bool,
        index_on_disk: Callable[[], int],
    ) -> None:
        """`own_token` is this agent's local token, sent for callers that need none here (auth off).

        `index_on_disk` gives the last log entry that local readers see.
        """
        self._agent = agent
        self._index_on_disk = index_on_disk
        self._node_id = node_id
        self._calls = calls
        self._own_token = own_token
        self._auth_on = auth_on

    def knows_tokens(self) -> bool:
        """Whether this agent holds the log, and with it the tokens."""
        return self._agent.holds_log

    def is_own_token(self, secret: str) -> bool:
        """Whether this is the local token of this agent."""
        return hmac.compare_digest(secret.encode("utf-8", "replace"), self._own_token.encode())

    def where(self) -> str:
        """Node id of the leader, "" = this agent. Raises NoLeader, RefusedByMembers."""
        if self._agent.leading:
            return ""
        if self._agent.refused:
            raise RefusedByMembers(self._agent.refused)
        leader = self._agent.leader
        if not leader or leader == self._node_id:
            raise NoLeader("no leader at the moment; try again")
        return leader

    async def ask(
        self, to: str, method: str, uri: str, headers: dict[str, str], body: bytes
    ) -> ForwardedResponse | None:
        """Forward a request to the leader. If the leader changes, repeat it at the new one where that is safe.

        On return this agent has applied the write. None means that this agent has become the leader and may answer
        itself. Raises NoLeader, OutcomeUnknown, TooLarge.
        """
        # A worker's own token has almost no rights (role `local`), so a worker prefers the caller's token.
        if not self._auth_on and (self._agent.can_vote(self._node_id) or "Authorization" not in headers):
            headers = {**headers, "Authorization": f"Bearer {self._own_token}"}
        if USER_HEADER in headers:
            headers = {**headers, USER_HEADER: f"{self._own_token} {headers[USER_HEADER]}"}
        replaced = False
        for _ in range(ASKS_MAX):
            later = next((keys for path, keys in LATER_FIELDS.items() if uri.startswith(path)), None)
            if method not in READS and later:
                self._refuse_lost_fields(to, body, later)
            answer = await self._calls.ask(to, method, uri, headers, body)
            if answer is None:
                replaced = True
            elif replaced and answer.status == HTTPStatus.SERVICE_UNAVAILABLE:
                await asyncio.sleep(BEGIN_SECONDS)
            else:
                return await self._told(method, answer)
            to = self._new_leader(method)
            if not to:
                return None
        raise self._unanswered(method, "the leader was replaced, and the new one takes nothing yet")

    def _refuse_lost_fields(self, leader: str, body: bytes, later: Mapping[str, int]) -> None:
        """Raise Conflict for a body with fields that an older leader would silently drop."""
        beat = self._agent.ring.beat_of(leader)
        if beat is None or beat.profile.protocol >= PROTOCOL:
            return
        try:
            given = ujson.loads(body)
        except ValueError:  # the leader says what is wrong with it
            return
        if not isinstance(given, dict):
            return
        if given.get("executor") == "shell":  # every version knows this one
            del given["executor"]
        known = beat.profile.protocol
        lost = [name for name, since in later.items() if since > known and given.get(name)]
        if lost:
            name = beat.profile.name
            why = f"{name} leads, and its version of meshcron does not know this field"
            raise Conflict(lost[0], why, f"upgrade {name} and start it again; nothing was changed")

    async def _told(self, method: str, answer: Answered) -> ForwardedResponse:
        shown = not self._agent.holds_log or await self._is_shown(answer.applied_index)
        if not shown and method not in READS:
            raise OutcomeUnknown(f"the change is stored, but it did not reach this agent within {SHOWN_SECONDS:g} s")
        return ForwardedResponse(answer.status, answer.headers, answer.body)

    def _new_leader(self, method: str) -> str:
        """Like `where`, but a write raises OutcomeUnknown, because the previous leader may have done it."""
        try:
            return self.where()
        except NoLeader as error:
            raise self._unanswered(method, str(error)) from None

    @staticmethod
    def _unanswered(method: str, why: str) -> NoLeader | OutcomeUnknown:
        return NoLeader(why) if method in READS else OutcomeUnknown(f"{why}; the write may have been done")

    async def _is_shown(self, index: int) -> bool:
        """Wait until a client can read its write here: jobs in memory, executions on the disk."""
        waited = 0.0
        while self._index_on_disk() < index:
            if waited >= SHOWN_SECONDS:
                return False
            await asyncio.sleep(LOOK_SECONDS)
            waited += LOOK_SECONDS
        return True

    def ran_here(self, execution: Execution) -> bool:
        """Whether this agent serves the output of an execution.

        It does if it ran the execution, or if no other agent can be asked: the execution ran nowhere, or its agent is
        not a member. An adopted data directory holds the outputs of its former node id.
        """
        return execution.node_id in {"", self._node_id} or self._agent.state.member_of(execution.node_id) is None

    async def output(self, execution: Execution, offset: int, most: int) -> OutputChunk:
        """A piece of output from the agent that ran it; the recorded tail where that agent is gone."""
        headers = {"offset": str(offset), "most": str(most)}
        try:
            answer = await self._piece(execution, headers)
        except NoLeader:
            if offset or not execution.status.final:
                raise
            tail = execution.output_tail.encode()
            return OutputChunk(tail, len(tail), True)
        if answer.headers.get("ended") == "1" and not answer.body and not offset and execution.status.final:
            tail = execution.output_tail.encode()
            return OutputChunk(tail, len(tail), True)
        return OutputChunk(answer.body, int(answer.headers["next"]), answer.headers["ended"] == "1")

    async def _piece(self, execution: Execution, headers: dict[str, str]) -> Answered:
        """Ask the execution's agent for a chunk of output. Raises NoLeader if it does not deliver one."""
        answer = await self._calls.ask(execution.node_id, OUTPUT, execution.id, headers)
        if answer is None or answer.status != HTTPStatus.OK:
            raise NoLeader("the agent that ran it cannot show its output at the moment; try again")
        return answer


class Answering:
    """Answers the requests that other agents forward."""

    def __init__(self, agent: Agent, read_output: ReadOutput, own_api: OwnApi, secret: str) -> None:
        """`secret` proves to the API that a request was forwarded (VIA_HEADER)."""
        self._agent = agent
        self._read_output = read_output
        self._own_api = own_api
        self._secret = secret

    async def __call__(self, sender: str, call: Call) -> Answered:
        """Answer a call of `sender`: its own request, or one that it forwards from its API."""
        if call.method == OUTPUT:
            return self._output(sender, call)
        given = {name: value for name, value in call.headers.items() if name.lower() != VIA_HEADER.lower()}
        headers = {**given, VIA_HEADER: f"{self._secret} {sender}"}
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                told = await self._own_api(call.method, call.path, headers, b"".join(call.payload))
        except TimeoutError:
            return self._without_answer(call, f"did not answer within {REQUEST_SECONDS:g} s")
        if told is None:
            return self._without_answer(call, "broke off its answer, or has more than fits into a call")
        own = {name: value for name, value in told.headers.items() if name.lower() not in HOP_HEADERS}
        return Answered(told.status, own, told.body, self._agent.state.applied[0])

    @staticmethod
    def _without_answer(call: Call, why: str) -> Answered:
        log.warning("the own API has no answer to a call", method=call.method, path=call.path, why=why)
        if call.method in READS:
            return unavailable(NoLeader(f"the API of the agent that was asked {why}"))
        return unavailable(OutcomeUnknown(f"the leader's API {why}; the write may have been done"))

    def _output(self, sender: str, call: Call) -> Answered:
        """Serve output, but only to an agent that may hold the log: no other agent can check the reader's token."""
        if not self._agent.can_vote(sender):
            return unavailable(NoLeader("only an agent that holds the log may ask for output"))
        offset, most = _whole(call.headers, "offset"), min(_whole(call.headers, "most"), OUTPUT_BYTES_MAX)
        chunk = self._read_output(call.path, offset, most)
        headers = {"next": str(chunk.next_offset), "ended": str(int(chunk.ended))}
        return Answered(200, headers, chunk.data, 0)


def read_here(processes: Processes) -> ReadOutput:
    """Build the function that reads output stored on this machine."""

    def read(execution_id: str, offset: int, most: int) -> OutputChunk:
        data, next_offset, ended = processes.read_output(execution_id, offset, most)
        return OutputChunk(data, next_offset, ended)

    return read


def _whole(headers: Mapping[str, str], name: str) -> int:
    text = headers.get(name, "")
    return int(text[:18]) if text.isascii() and text.isdecimal() else 0
