"""API clients that use any agent, repeat a write as api.md advises, and record each request with its outcome."""

from __future__ import annotations

import http.client
import json
import random
import time
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from enum import StrEnum
from http import HTTPStatus
from itertools import count
from typing import Any, NamedTuple

from tests.histories.cluster import HTTP_PORT, RECOVERY_SECONDS, Cluster
from tests.netns.machines import Inside

CONSISTENT = {"X-Meshcron-Consistent": "true"}

NOT_SENT, NO_RESPONSE = -1, 0
"""The statuses of an attempt without an HTTP response."""

NOTHING_CHANGED = {"no_leader", "not_leader"}
"""The errors with status 503 of which the manual says that nothing was changed."""

RETRY_SECONDS = 0.2

SLOW_NS = 300_000_000
"""An attempt that has been open for this long probably waits for an agent with a fault."""

SLOW_ATTEMPTS_MAX = 2
"""How many reads, and how many writes, may wait for one agent. Otherwise all clients would wait for a frozen agent."""


class Outcome(StrEnum):
    OK = "ok"
    NOT_FOUND = "not found"
    PRECONDITION_FAILED = "precondition failed"
    REJECTED = "rejected"
    """The request had no effect, and its response says nothing about the data."""
    UNKNOWN = "unknown"
    """The request may have taken effect, or may still do so."""


class Response(NamedTuple):
    status: int
    json: Any = None
    headers: Mapping[str, str] = {}

    @property
    def error_code(self) -> str:
        return str(self.json["error"]["code"]) if self.status >= HTTPStatus.BAD_REQUEST else ""

    @property
    def outcome(self) -> Outcome:
        if HTTPStatus.OK <= self.status < HTTPStatus.MULTIPLE_CHOICES:
            return Outcome.OK
        if self.status == HTTPStatus.NOT_FOUND:
            return Outcome.NOT_FOUND
        if self.status == HTTPStatus.PRECONDITION_FAILED:
            return Outcome.PRECONDITION_FAILED
        if self.status == NO_RESPONSE:
            return Outcome.UNKNOWN
        if self.status >= HTTPStatus.INTERNAL_SERVER_ERROR and self.error_code not in NOTHING_CHANGED:
            return Outcome.UNKNOWN
        return Outcome.REJECTED

    @property
    def is_temporary(self) -> bool:
        """Whether a client should repeat the request."""
        return self.status in (NOT_SENT, NO_RESPONSE, HTTPStatus.SERVICE_UNAVAILABLE)


class Attempt(NamedTuple):
    agent: str
    status: int
    error_code: str


@dataclass(frozen=True)
class Request:
    """A request, from the start of its first attempt to the end of its last."""

    kind: str
    """The name under which the summary counts it."""
    method: str
    path: str
    call_ns: int
    return_ns: int
    attempts: list[Attempt]
    outcome: Outcome
    response: Response = field(repr=False)

    @property
    def agent(self) -> str:
        """The agent that sent the last response."""
        return self.attempts[-1].agent


class OpenAttempt(NamedTuple):
    agent: str
    is_read: bool
    begin_ns: int


class History:
    """What all clients have requested so far."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.open_attempts: dict[Client, OpenAttempt] = {}
        self._numbers = count(1)

    def unique_number(self) -> int:
        """A number that is higher than all earlier ones."""
        return next(self._numbers)

    def is_congested(self, agent: str, is_read: bool) -> bool:
        begun_before_ns = time.monotonic_ns() - SLOW_NS
        slow = [attempt for attempt in list(self.open_attempts.values()) if attempt.begin_ns < begun_before_ns]
        return sum((attempt.agent, attempt.is_read) == (agent, is_read) for attempt in slow) >= SLOW_ATTEMPTS_MAX


class Client:
    """Sends one request at a time, each attempt to a random agent."""

    def __init__(self, cluster: Cluster, history: History, seed: str) -> None:
        self._cluster = cluster
        self.history = history
        self.choices = random.Random(seed)

    def twin(self) -> Client:
        """Another client, which can send a request at the same time."""
        return Client(self._cluster, self.history, str(self.choices.random()))

    def new_value(self) -> str:
        """A value that no other request has."""
        return f"v{self.history.unique_number()}"

    def read(self, kind: str, path: str, *, is_consistent: bool) -> Request:
        if is_consistent:
            return self._request(f"consistent {kind}", "GET", path, None, CONSISTENT, repeats=False)
        return self._request(f"local {kind}", "GET", path, None, {}, repeats=False)

    def read_until_ok(self, path: str) -> Request:
        """A consistent read that waits for a leader. It also returns a 404."""
        request = self._request("final read", "GET", path, None, CONSISTENT, repeats=True)
        assert request.outcome in (Outcome.OK, Outcome.NOT_FOUND), request
        return request

    def write(
        self, kind: str, method: str, path: str, body: object = None, headers: Mapping[str, str] = {}, key: str = ""
    ) -> Request:
        """Send a write once. With an idempotency `key`, repeat it until an agent gives a final response."""
        if key:
            headers = {**headers, "Idempotency-Key": key}
        return self._request(kind, method, path, body, headers, repeats=bool(key))

    def key_or_none(self) -> str:
        """A new idempotency key for half of the writes, and "" for the others."""
        return self.choices.choice([self.new_value(), ""])

    def _request(
        self, kind: str, method: str, path: str, body: object, headers: Mapping[str, str], *, repeats: bool
    ) -> Request:
        call_ns, deadline = time.monotonic_ns(), time.monotonic() + RECOVERY_SECONDS
        attempts, is_in_doubt = [], False
        while True:
            agent = self._choose_agent(is_read=method == "GET")
            self.history.open_attempts[self] = OpenAttempt(agent, method == "GET", time.monotonic_ns())
            response = self._send(agent, method, path, body, headers)
            del self.history.open_attempts[self]
            attempts.append(Attempt(agent, response.status, response.error_code))
            is_in_doubt |= response.outcome is Outcome.UNKNOWN and method != "GET"
            if not (repeats and response.is_temporary and time.monotonic() < deadline):
                break
            time.sleep(RETRY_SECONDS)
        # Only a success ends the doubt: after a refusal, an earlier attempt may still be on its way to the leader.
        outcome = Outcome.UNKNOWN if is_in_doubt and response.outcome is not Outcome.OK else response.outcome
        request = Request(kind, method, path, call_ns, time.monotonic_ns(), attempts, outcome, response)
        self.history.requests.append(request)
        return request

    def _choose_agent(self, is_read: bool) -> str:
        agents = [machine.name for machine in self._cluster.lan.machines]
        return self.choices.choice(
            [agent for agent in agents if not self.history.is_congested(agent, is_read)] or agents
        )

    def _send(self, agent: str, method: str, path: str, body: object, headers: Mapping[str, str]) -> Response:
        all_headers = {"Authorization": f"Bearer {self._cluster.token}", **headers}
        with closing(Inside(self._cluster.lan.network.namespace(agent), HTTP_PORT)) as connection:
            try:
                connection.connect()
            except OSError:
                return Response(NOT_SENT)
            try:
                connection.request(method, path, None if body is None else json.dumps(body), all_headers)
                response = connection.getresponse()
                content = response.read()
            except OSError, http.client.HTTPException:
                return Response(NO_RESPONSE)
        return Response(
            response.status, json.loads(content), {name.lower(): value for name, value in response.getheaders()}
        )
