"""Invalid input to a real agent. Every error names the field and the remedy, nothing is stored, and the agent keeps
working (faults 36, 37, 41, 42, 43)."""

from __future__ import annotations

import contextlib
import json
import random
import socket
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import psutil
import pytest

from meshcron.service.schema import forms
from tests.integration.agent.real_agent import READY_SECONDS, RealAgent
from tests.unit.api.api_client import HttpResponse
from tests.unit.api.api_fake import SECRETS
from tests.unit.api.bad_input import (
    BAD_FIELDS,
    BAD_NAMES,
    BAD_RUNS,
    BAD_TOKENS,
    HUGE_BODIES,
    MALFORMED,
    MIB,
    REFUSED_BODIES,
    head,
    parse_response,
)

KEPT: dict[str, Any] = {"name": "kept", "schedule": "@manually", "command": "true", "tags": {"role": "web"}}
JOB: dict[str, Any] = {"name": "new", "schedule": "@daily", "command": "true"}

GROWTH_BYTES_MAX = 32 * MIB
"""How much the agent's memory may grow during one test. Caches may fill, but no request may be retained."""

START_CPU_SECONDS: dict[RealAgent, float] = {}
"""The CPU time that an agent needed to start. It measures the speed of the machine."""


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """An agent with one job that never runs by itself."""
    agent = RealAgent(tmp_path_factory.mktemp("agent") / "data")
    agent.start()
    agent.call("POST", "/v1/jobs", KEPT)
    START_CPU_SECONDS[agent] = agent.cpu_seconds
    yield agent
    assert agent.stop() == 0
    assert "Traceback" not in agent.log
    assert "unexpected error" not in agent.log


@pytest.fixture
def agent(real: RealAgent) -> Iterator[RealAgent]:
    """The shared agent. After each test, its API state and its set of files must be unchanged, and its memory barely
    larger."""
    before, files, memory = api_state(real), file_names(real), resident_bytes(real)
    yield real
    assert real.running
    assert api_state(real) == before
    assert file_names(real) == files
    assert resident_bytes(real) - memory < GROWTH_BYTES_MAX


@contextlib.contextmanager
def low_cpu_cost(agent: RealAgent) -> Iterator[None]:
    """The block must cost the agent less CPU time than its start did. The costliest body needs about a twentieth."""
    used = agent.cpu_seconds
    yield
    assert agent.cpu_seconds - used < START_CPU_SECONDS[agent]


def api_state(agent: RealAgent) -> list[Any]:
    """Returns everything in the API that a write could have changed."""
    members = [one | {"load": 0, "heard_ms": 0} for one in agent.call("GET", "/v1/members")]
    return [members, *(agent.call("GET", path) for path in ("/v1/jobs", "/v1/tokens", "/v1/history"))]


def file_names(agent: RealAgent) -> set[str]:
    """Returns the files in and beside the data directory, except those of executions."""
    top = agent.directory.parent
    return {str(path.relative_to(top)) for path in top.rglob("*") if "executions" not in path.parts}


def resident_bytes(agent: RealAgent) -> int:
    assert agent.process is not None
    return int(psutil.Process(agent.process.pid).memory_info().rss)


def send(agent: RealAgent, write: str, body: object = None, raw: bytes | None = None) -> HttpResponse:
    """Sends a request. `write` has the form `METHOD /path`."""
    method, path = write.split()
    return agent.client(method, path, body, raw=raw)


def refused(response: HttpResponse, sent: object) -> dict[str, Any]:
    """Asserts a 400 or 413 response in the standard error format, with printable text. Returns the error."""
    assert response.status in {400, 413}, (response, sent)
    error = response.error
    assert error.keys() - {"column"} == {"code", "message", "field", "hint"}, sent
    assert error["field"], (error, sent)
    assert (error["message"] + error["hint"]).isprintable(), sent
    assert 0 < len(error["message"]) < 400, sent
    return error


WRITES: dict[str, dict[str, Any]] = {
    "POST /v1/jobs": JOB,
    "PATCH /v1/jobs": JOB,
    "PUT /v1/jobs/new": JOB,
    "PUT /v1/jobs/kept": KEPT,
    "PATCH /v1/jobs/kept": {},
}
"""Every request that writes a job, with a valid body for it."""


@pytest.mark.parametrize("write", WRITES)
def test_an_invalid_job_field_is_rejected_with_its_name_and_a_hint(agent: RealAgent, write: str) -> None:
    """The values have a wrong type, are empty, too long or out of range, or contain control characters."""
    method, path = write.split()
    client = agent.client
    for field, value in BAD_FIELDS:
        key = field.partition(".")[0]
        body = WRITES[write] | {key: value}
        if key == "executor_config":
            body.pop("command", None)
        response = client(method, path, body)
        error = refused(response, body)
        assert error["field"] == field, (error, body)
        assert error["hint"], (error, body)


def test_every_job_field_has_an_invalid_example() -> None:
    """`BAD_FIELDS` lists the invalid values that this file sends for each job field. This test fails if a new field is
    missing from it."""
    tried = {field.partition(".")[0] for field, _ in BAD_FIELDS}
    assert tried | {"description"} == forms._JOB.keys() | {"executor_config", "parent_job"}  # see BAD_DESCRIPTIONS


ODD_VALUES = {
    "NaN": "NaN",
    "a number without end": "1e400",
    "NUL": '"\\u0000"',
    "half a character": '"\\ud800"',
    "a raw control character": '"\x01"',
    "depth": "[" * 5000 + "]" * 5000,
    "digits": "9" * 5000,
}
"""JSON values that are invalid in any field."""

BREAK_WHOLE_BODY = {"a raw control character", "depth"}
"""The values of ODD_VALUES that make the whole body unparsable."""


@pytest.mark.parametrize("write", ["POST /v1/jobs", "PATCH /v1/jobs/kept"])
def test_unparsable_duplicate_and_oversized_job_fields_are_rejected(agent: RealAgent, write: str) -> None:
    """A field with a value of 1 MB gets a validation error for that field. A request body above 1 MiB gets 413."""
    method, path = write.split()
    client = agent.client
    for key in [*forms._JOB, "executor_config", "parent_job", "unknown"]:
        for what, value in ODD_VALUES.items():
            error = refused(client(method, path, raw=f'{{"{key}": {value}}}'.encode()), (key, value[:20]))
            assert error["field"] in ({"body"} if what in BREAK_WHOLE_BODY else {key})
            assert what in BREAK_WHOLE_BODY or error["hint"]
        twice = refused(client(method, path, raw=f'{{"{key}": 1, "{key}": 1}}'.encode()), key)
        assert (twice["field"], twice["message"]) == (key, f"{key}: is given twice")
    for key in forms._JOB.keys() - {"description"}:  # that is ignored with a warning
        huge = WRITES[write] | {key: "x" * 1_000_000}
        error = refused(client(method, path, huge), key)
        assert error["field"] == key
        response = client(method, path, WRITES[write] | {key: "x" * MIB})
        assert (response.status, response.error["field"]) == (413, "body")


@pytest.mark.parametrize("key", ["name", "schedule", "command"])
def test_a_required_job_field_cannot_be_absent_null_or_empty(agent: RealAgent, key: str) -> None:
    absent = {name: value for name, value in JOB.items() if name != key}
    for body in (absent, JOB | {key: None}, JOB | {key: ""}):
        error = refused(agent.client("POST", "/v1/jobs", body), body)
        assert error["field"] == key
        assert error["hint"]
    assert refused(agent.client("PATCH", "/v1/jobs/kept", {key: None}), key)["field"] == key


SCHEDULES = (
    *("60 * * * *", "* 24 * * *", "* * 32 * *", "* * * 13 *", "* * * * 9", "*/0 * * * *", "10-5 * * * *"),
    *("1,,2 * * * *", "* * * *", "* * * * * * * *", "R * * * *", "0 0 30 2 *", "TZ=Mars/Base * * * * *"),
    *("@never", "@every", "@every 0s", "@every -1h", "@every 1x", "@at tomorrow", "@at"),
    *("* * * * *\x00", "$(reboot)", "* * * * * ; reboot", "\u202e*"),
)


def test_an_invalid_schedule_is_rejected_with_a_hint_or_a_column(agent: RealAgent) -> None:
    for schedule in SCHEDULES:
        for method, path in (("POST", "/v1/jobs"), ("PUT", "/v1/jobs/kept"), ("PATCH", "/v1/jobs/kept")):
            body = (KEPT if "kept" in path else JOB) | {"schedule": schedule}
            with low_cpu_cost(agent):
                error = refused(agent.client(method, path, body), body)
            assert error["field"] in {"schedule", "timezone"}, error
            assert error["hint"] or error["column"], error
    error = refused(agent.client("POST", "/v1/jobs", JOB | {"timezone": "Mars/Base"}), "timezone")
    assert error["field"] == "timezone"


def test_a_parent_that_is_unknown_or_the_job_itself_is_rejected(agent: RealAgent) -> None:
    for more in ({"parent_job": "nobody"}, {"parent_jobs": ["kept", "nobody"]}):
        assert refused(agent.client("POST", "/v1/jobs", JOB | more), more)["field"] in {"parent_job", "parent_jobs"}
    own = refused(agent.client("PATCH", "/v1/jobs/kept", {"parent_jobs": ["kept"]}), "itself")
    assert own["field"] == "parent_jobs"


@pytest.mark.parametrize("body", REFUSED_BODIES, ids=lambda body: repr(body[:24]))
def test_a_body_that_is_not_valid_json_is_rejected_with_the_reason(agent: RealAgent, body: bytes) -> None:
    for write in WRITES:
        response = send(agent, write, raw=body)
        assert REFUSED_BODIES[body] in refused(response, body)["message"], (write, response)
    if body.strip():  # a run needs no body
        for path in ("/v1/jobs/kept", "/v1/jobs/kept/run", "/v1/tokens"):
            assert REFUSED_BODIES[body] in refused(agent.client("POST", path, raw=body), body)["message"]


@pytest.mark.parametrize("what", HUGE_BODIES)
def test_huge_or_deeply_nested_bodies_are_rejected_with_little_cpu_time(agent: RealAgent, what: str) -> None:
    body = HUGE_BODIES[what]
    for write in ("POST /v1/jobs", "PATCH /v1/jobs/kept"):
        with low_cpu_cost(agent):
            error = refused(send(agent, write, raw=body), what)
        assert error["field"] == "body"


def test_an_oversized_body_gets_413(agent: RealAgent) -> None:
    """A declared length of 100 MB is rejected before any of the body is sent. A chunked body is rejected once it
    exceeds the limit."""
    with socket.create_connection(("127.0.0.1", agent.client.port), timeout=10) as connection:
        connection.sendall(head("POST", "/v1/jobs", "Content-Length: 100000000", token=agent.token))
        response = parse_response(connection.recv(65536))
    assert (response.status, response.error["code"]) == (413, "too_large")
    chunk = b"10000\r\n" + b"x" * 65536 + b"\r\n"
    wanted = head("POST", "/v1/jobs", "Transfer-Encoding: chunked", "Connection: close", token=agent.token)
    assert parse_response(agent.client.bytes(wanted + chunk * 40 + b"0\r\n\r\n")).status == 413


@pytest.mark.parametrize("path", ["/v1/jobs/kept", "/v1/jobs/kept/run"])
def test_invalid_run_parameters_are_rejected_and_start_no_run(agent: RealAgent, path: str) -> None:
    for field, env in BAD_RUNS:
        error = refused(agent.client("POST", path, {"env": env}), env)
        assert error["field"] == field
        assert error["hint"]
    for wait in ("x", "-1", "1e9", "NaN", "3601", "%00", ""):
        assert refused(agent.client("POST", f"{path}?wait={wait}"), wait)["field"] == "wait"
    assert refused(agent.client("POST", path, {"env": {"A": "x" * 20_000}}), "much")["code"] == "too_large"


def test_an_invalid_token_field_is_rejected_and_creates_no_token(agent: RealAgent) -> None:
    for field, body in BAD_TOKENS:
        error = refused(agent.client("POST", "/v1/tokens", body), body)
        assert error["field"] == field
        assert error["hint"]
    past = {"name": "late", "role": "viewer", "expires_at": "2001-01-01T00:00:00Z"}
    assert refused(agent.client("POST", "/v1/tokens", past), past)["field"] == "expires_at"


WRITES_WITH_JOB_NAME = (
    *("PUT /v1/jobs/{}", "PATCH /v1/jobs/{}", "POST /v1/jobs/{}", "DELETE /v1/jobs/{}", "POST /v1/jobs/{}/run"),
    *("POST /v1/jobs/{}/toggle", "DELETE /v1/jobs/{}/executions", "DELETE /v1/executions/{}"),
    *("POST /v1/executions/{}/1-one/kill", "POST /v1/jobs/{}/executions/1-one/kill"),
)
"""Every write that has the name of a job in its path."""


@pytest.mark.parametrize("name", BAD_NAMES, ids=lambda name: name[:20])
def test_an_invalid_job_name_in_a_path_is_rejected(agent: RealAgent, name: str) -> None:
    """The names contain path traversal, NUL, line breaks or right-to-left text, or are kilobytes long. None creates a
    file or injects a header."""
    for write in WRITES_WITH_JOB_NAME:
        method, path = write.format(name).split()
        response = agent.client(method, path, {} if method in {"PUT", "PATCH"} else None)
        assert refused(response, write)["field"] == "name"
        assert "X-Evil" not in response.headers


IDS = ("DELETE /v1/tokens/{}", "POST /v1/runs/{}/kill", "POST /v1/executions/kept/{}/kill")
ODD_IDS = ("..%2F..%2Fetc%2Fpasswd", "%00", "a%0D%0AX-Evil:%201", "%FF", "x" * 10_000, "'%20OR%201=1%20--", "*", "%25s")


@pytest.mark.parametrize("write", IDS)
def test_a_malformed_id_in_a_path_gets_400_or_404(agent: RealAgent, write: str) -> None:
    """Path traversal, SQL and line breaks in an id have no effect."""
    for odd in ODD_IDS:
        response = send(agent, write.format(odd))
        assert response.status in {400, 404}, (odd, response)
        assert response.error["message"].isprintable(), (odd, response)
        assert "X-Evil" not in response.headers


def test_invalid_if_match_and_idempotency_key_headers_are_rejected(agent: RealAgent) -> None:
    """A precondition that cannot be parsed must not be ignored. A valid one that does not match gets 412."""
    for write in ("PUT /v1/jobs/kept", "PATCH /v1/jobs/kept", "DELETE /v1/jobs/kept", "POST /v1/jobs"):
        method, path = write.split()
        body = None if method == "DELETE" else KEPT
        for tag in ("7", '"1" "2"', '"1'):
            error = refused(agent.client(method, path, body, {"If-Match": tag}), tag)
            assert error["field"] == "If-Match"
            assert error["hint"]
        for tag in ('W/"7"', '"x"', '"999998", "999999"', '"' + "9" * 30 + '"'):
            assert agent.client(method, path, body, {"If-Match": tag}).status == 412, (write, tag)
        error = refused(agent.client(method, path, body, {"Idempotency-Key": "x" * 257}), write)
        assert error["field"] == "Idempotency-Key"


@pytest.mark.parametrize("what", MALFORMED)
def test_a_malformed_http_request_gets_a_standard_error_response(agent: RealAgent, what: str) -> None:
    request = MALFORMED[what].replace(SECRETS["admin"].encode(), agent.token.encode())
    response = parse_response(agent.client.bytes(request))
    assert refused(response, request)["code"] == "invalid_request"


OTHER_PROTOCOLS = {
    "TLS": bytes.fromhex("16030100c8010000c40303") + bytes(190),
    "ZeroMQ": b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\x00CURVE" + bytes(48),
    "SSH": b"SSH-2.0-OpenSSH_9.2p1\r\n",
    "SMTP": b"EHLO evil.example\r\n",
    "HTTP/2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9),
    "Redis": b"*1\r\n$4\r\nPING\r\n",
    "zeros": bytes(100_000),
    "line ends": b"\r\n" * 50_000,
    "one long line": b"G" * 200_000,
}


@pytest.mark.parametrize("what", OTHER_PROTOCOLS)
def test_other_protocols_on_the_http_port_get_an_error_or_no_response(agent: RealAgent, what: str) -> None:
    """The agent closes the connection. A very long line counts as an oversized header, and a client that is still
    sending may miss the response."""
    received = exchanged(agent, OTHER_PROTOCOLS[what])
    too_large = len(OTHER_PROTOCOLS[what]) > 65536
    assert received == b"" or parse_response(received).status in ({400, 431} if too_large else {400})


def exchanged(agent: RealAgent, data: bytes) -> bytes:
    """Sends the data, closes the sending side, and returns what the agent sends before it closes the connection."""
    with socket.create_connection(("127.0.0.1", agent.client.port), timeout=READY_SECONDS) as connection:
        received = b""
        with contextlib.suppress(ConnectionError):  # the agent may close the connection at any byte
            connection.sendall(data)
            with contextlib.suppress(OSError):  # ENOTCONN: already closed
                connection.shutdown(socket.SHUT_WR)
            while chunk_received := connection.recv(65536):
                received += chunk_received
        return received


def test_random_bytes_get_a_4xx_response_or_none(agent: RealAgent) -> None:
    """The test sends reproducible random bytes to the HTTP port, either alone or inserted into a request."""
    rng = random.Random(36)
    request = head("POST", "/v1/jobs", "Content-Length: 20", token=agent.token) + json.dumps(JOB).encode()
    for _ in range(150):
        noise = bytearray(request if rng.random() < 0.5 else b"")
        for _ in range(rng.randrange(1, 40)):
            noise.insert(rng.randrange(len(noise) + 1), rng.randrange(256))
        received = exchanged(agent, bytes(noise))
        assert received == b"" or received.startswith(b"HTTP/1.1 4"), (bytes(noise), received)


def test_hundreds_of_stalled_connections_do_not_block_other_requests(agent: RealAgent) -> None:
    """The 300 connections stop before, within or after the request headers."""
    begun = head("POST", "/v1/jobs", "Content-Length: 1000", token=agent.token)
    with contextlib.ExitStack() as connections:
        for number in range(300):
            each = connections.enter_context(
                socket.create_connection(("127.0.0.1", agent.client.port), timeout=READY_SECONDS)
            )
            each.sendall(begun[: number * len(begun) // 250] + b"x" * max(0, number - 250))
        with low_cpu_cost(agent):
            assert agent.jobs() == ["kept"]


def test_unknown_job_keys_are_ignored(agent: RealAgent) -> None:
    """As in Dkron, unknown keys cause no error, and do not appear in the response."""
    odd = {"unknown": {"a": [1, {"b": None}]}, "../x": 1, "success_count": "x", "": 2, "next": [], "\u202e": 3}
    body = KEPT | odd
    try:
        response = agent.client("PUT", "/v1/jobs/kept", body)
        assert response.status == 201
        assert not {"unknown", "../x", "", "\u202e"} & response.json.keys()
        assert response.json["success_count"] == 0
    finally:
        agent.call("PUT", "/v1/jobs/kept", KEPT)


def test_unusual_but_valid_job_names_work(agent: RealAgent) -> None:
    """Jobs with non-Latin letters, inner dots or a leading dash in their names can be created, run and deleted."""
    for name in ("日本語", "a..b", "-rf", "ünï.cöde", "x" * 128, "CON", "1"):
        path = f"/v1/jobs/{quote(name)}"
        assert agent.call("POST", "/v1/jobs", JOB | {"name": name, "command": "echo $MESHCRON_JOB"})["name"] == name
        assert agent.call("POST", f"{path}/run?wait=10")["success_count"] == 1
        assert agent.executions(quote(name))[0]["output"] == f"{name}\n"
        assert agent.call("DELETE", path)["name"] == name
