"""How the CLI's HTTP client handles error responses, connection failures and streamed output."""

from __future__ import annotations

import http.client
import json
import re
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from meshcron.api.base.router import Router
from meshcron.api.routes import ROUTES
from meshcron.cli.base import client as module
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import ApiFailure, Failure
from meshcron.cli.base.local import ApiAccess
from tests.unit.cli.conftest import Reply


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.0)


@pytest.fixture
def client(agent: Any) -> Client:
    return Client(ApiAccess(agent.url, agent.token))


def reply(status: int, value: Any) -> Any:
    return type("Reply", (), {"status": status, "value": value, "headers": {}})()


def refused(status: int, code: str, message: str = "no", **more: str) -> Any:
    return reply(status, {"error": {"code": code, "message": message, **more}})


class ScriptedServer:
    """A server that sends the next raw response on each connection, and then closes the connection or holds it open."""

    def __init__(self, *responses: bytes, hold: bool = False) -> None:
        self._hold = hold
        self._held: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.received: list[bytes] = []
        self._responses = responses
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        for raw_response in self._responses:
            connection, _ = self._listener.accept()
            self.received.append(connection.recv(65536))
            connection.sendall(raw_response)
            if self._hold:
                self._held.append(connection)
            else:
                connection.close()
        self._listener.close()

    def close(self) -> None:
        self._thread.join(20)
        for connection in self._held:
            connection.close()
        assert not self._thread.is_alive(), "an answer was never asked for"


@pytest.fixture
def scripted_server() -> Iterator[Callable[..., ScriptedServer]]:
    made: list[ScriptedServer] = []

    def make(*responses: bytes, hold: bool = False) -> ScriptedServer:
        made.append(ScriptedServer(*responses, hold=hold))
        return made[-1]

    yield make
    for each in made:
        each.close()


def chunked(*chunks: bytes, ended: bool = True) -> bytes:
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Type: text/plain\r\n\r\n"
    return head + b"".join(b"%x\r\n%s\r\n" % (len(c), c) for c in chunks) + (b"0\r\n\r\n" if ended else b"")


@pytest.mark.parametrize(
    ("status", "code", "exit_code"),
    [
        (400, "invalid_request", 2),
        (403, "forbidden", 5),
        (404, "not_found", 3),
        (405, "method_not_allowed", 4),
        (409, "conflict", 2),
        (412, "precondition_failed", 2),
        (413, "too_large", 2),
        (414, "uri_too_long", 2),
        (415, "unsupported_media_type", 2),
        (429, "too_many_attempts", 5),
        (431, "headers_too_large", 2),
        (503, "paused", 4),
        (500, "internal", 1),
    ],
)
def test_each_api_error_maps_to_its_exit_code(
    agent: Any, client: Client, status: int, code: str, exit_code: int
) -> None:
    """The exit codes are those of the table in docs/reference/cli.md."""
    agent.will_respond("GET", "/v1/jobs", refused(status, code))
    with pytest.raises(ApiFailure) as raised:
        client.get(url_path("jobs"))
    assert (raised.value.exit_code, raised.value.status, raised.value.code) == (exit_code, status, code)


def test_an_api_error_is_printed_as_one_line_with_its_hint(agent: Any, client: Client) -> None:
    """The line has the field, the message and the hint. Control characters in the message are replaced with spaces."""
    error = refused(400, "invalid_request", "tags.role: bad\n\x1b[31mvalue", field="tags.role", hint="web:2")
    agent.will_respond("POST", "/v1/jobs", error)
    with pytest.raises(ApiFailure) as raised:
        client.call("POST", url_path("jobs"), body={})
    assert str(raised.value) == "tags.role: bad  [31mvalue; web:2"


def test_a_missing_token_exits_with_code_5_and_a_hint(agent: Any) -> None:
    """After a 401 response, the error explains why no token was found and how to provide one."""
    endpoint = ApiAccess(agent.url, "", "there is no /x/local.token")
    with pytest.raises(Failure) as raised:
        Client(endpoint).get(url_path("jobs"))
    assert raised.value.exit_code == 5
    assert "there is no /x/local.token" in str(raised.value)
    assert "MESHCRON_TOKEN" in str(raised.value)
    assert "Authorization" not in agent.requests[-1].headers


def test_a_write_during_a_failover_is_retried_with_the_same_idempotency_key(agent: Any, client: Client) -> None:
    """The retries reuse the key so that the write is applied only once. The next write gets a new key."""
    busy = refused(503, "no_leader"), refused(503, "outcome_unknown")
    agent.will_respond("POST", "/v1/jobs", *busy)
    client.call("POST", url_path("jobs"), body={"name": "a"})
    keys = [each.headers["Idempotency-Key"] for each in agent.requests]
    assert len(keys) == 3
    assert len(set(keys)) == 1
    client.call("POST", url_path("jobs"), body={"name": "b"})
    assert agent.requests[-1].headers["Idempotency-Key"] not in keys


def test_cli_exits_with_code_4_if_no_leader_appears_in_time(
    agent: Any, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client gives up when its wait for a leader times out, or immediately with `wait_for_leader=False`."""
    monkeypatch.setattr(module, "LEADER_WAIT_SECONDS", 0.0)
    agent.will_respond("GET", "/v1/jobs", *[refused(503, "no_leader", "no leader at the moment; try again")] * 2)
    with pytest.raises(ApiFailure) as raised:
        client.get(url_path("jobs"))
    assert str(raised.value) == 'no leader at the moment; try again; "meshcron doctor" finds the cause'
    assert raised.value.exit_code == 4
    with pytest.raises(ApiFailure):
        client.get(url_path("jobs"), wait_for_leader=False)


@pytest.mark.parametrize(
    ("first_code", "expected"),
    [
        ("no_leader", 'no leader; "meshcron doctor" finds the cause'),
        (
            "outcome_unknown",
            (
                "the agent has no leader, but the request may have taken effect, or may still do so; "
                "check that after the agent has reconnected, before you repeat the command"
            ),
        ),
    ],
)
def test_a_retry_without_a_leader_does_not_hide_that_the_write_may_be_applied(
    agent: Any, client: Client, monkeypatch: pytest.MonkeyPatch, first_code: str, expected: str
) -> None:
    """The next command has a new Idempotency-Key, so a user who tries again would start a second run."""
    clock = SimpleNamespace(
        monotonic=lambda: len(agent.requests) * module.LEADER_WAIT_SECONDS, sleep=lambda _seconds: None
    )
    monkeypatch.setattr(module, "time", clock)
    agent.will_respond("POST", "/v1/jobs/backup/run", refused(503, first_code), refused(503, "no_leader", "no leader"))
    with pytest.raises(ApiFailure) as raised:
        client.call("POST", url_path("jobs", "backup", "run"))
    assert (str(raised.value), raised.value.exit_code, len(agent.requests)) == (expected, 4, 2)


@pytest.mark.parametrize("status", [502, 503, 504])
def test_a_proxy_error_is_a_lost_connection_and_repeats_no_write(scripted_server: Any, status: int) -> None:
    server = scripted_server(b"HTTP/1.1 %d Down\r\n\r\n<html>" % status, b"HTTP/1.1 200 OK\r\n\r\n[]")
    client = Client(ApiAccess(server.url, "t"))
    with pytest.raises(module.ConnectionFailure, match=f"no response from the agent .{status} Down") as raised:
        client.call("POST", url_path("jobs", "backup", "run"))
    assert (raised.value.exit_code, client.get(url_path("jobs"))) == (4, [])


def test_a_refused_host_name_is_not_blamed_on_the_role_of_the_token(scripted_server: Any) -> None:
    message = "'nas.lan' is not a name or address of this agent. Try: meshcron up --api-names nas.lan"
    body = json.dumps({"error": {"code": "forbidden", "message": message}})
    server = scripted_server(f"HTTP/1.1 403 Forbidden\r\n\r\n{body}".encode())
    with pytest.raises(ApiFailure) as raised:
        Client(ApiAccess(server.url, "t")).get(url_path("jobs"))
    assert str(raised.value) == message


@pytest.mark.parametrize(
    "raw_response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n<html></html",
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 301 Moved\r\nLocation: http://x/\r\nContent-Length: 0\r\n\r\n",
    ],
)
def test_another_web_server_on_the_port_is_reported_as_not_an_agent(scripted_server: Any, raw_response: bytes) -> None:
    """The client exits with code 4. It does not follow a redirect, which would leak the token."""
    server = scripted_server(raw_response)
    with pytest.raises(Failure, match="is not a meshcron agent") as raised:
        Client(ApiAccess(server.url, "t")).get(url_path("jobs"))
    assert raised.value.exit_code == 4


@pytest.mark.parametrize(
    "raw_response",
    [b"", b"SSH-2.0-OpenSSH_9\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n[", b"\x16\x03\x01\x02\x00"],
)
def test_a_truncated_or_non_http_response_is_a_connection_error(scripted_server: Any, raw_response: bytes) -> None:
    """The client exits with code 4 instead of printing a traceback."""
    server = scripted_server(raw_response)
    with pytest.raises(Failure, match="cannot connect to an agent at") as raised:
        Client(ApiAccess(server.url, "t")).get(url_path("jobs"))
    assert raised.value.exit_code == 4


def test_https_to_an_http_agent_suggests_the_http_url(agent: Any) -> None:
    """An agent is running at that port, so advising the user to start one would be wrong."""
    https_url = agent.url.replace("http", "https")
    with pytest.raises(Failure) as raised:
        Client(ApiAccess(https_url, "t")).get(url_path("jobs"))
    assert str(raised.value) == f"{https_url} does not use HTTPS. Try: --url {agent.url}"


def test_an_unknown_host_name_is_a_connection_error(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def unknown(host: str, *_: object, **__: object) -> None:
        asked.append(host)
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    with pytest.raises(Failure, match=r"cannot connect to an agent at http://does-not-exist\.invalid") as raised:
        Client(ApiAccess("http://does-not-exist.invalid", "")).get(url_path("jobs"))
    assert set(asked) == {"does-not-exist.invalid"}
    assert raised.value.exit_code == 4


def test_following_output_resumes_at_the_last_offset_after_a_disconnect(scripted_server: Any) -> None:
    """If the agent restarts while the client follows the output, no byte is repeated or lost."""
    server = scripted_server(
        chunked(b"one\n", b"tw", ended=False),
        b"",
        chunked(b"o\n"),
    )
    got = b"".join(Client(ApiAccess(server.url, "t")).output("a b", "7-x", follow=True))
    assert got == b"one\ntwo\n"
    assert [line.split(b" ")[1] for line in server.received] == [
        b"/v1/executions/a%20b/7-x/output?offset=0&follow=true",
        b"/v1/executions/a%20b/7-x/output?offset=6&follow=true",
        b"/v1/executions/a%20b/7-x/output?offset=6&follow=true",
    ]


def test_following_output_polls_if_the_agent_has_too_many_streams(scripted_server: Any) -> None:
    body = b'{"error": {"code": "no_events", "message": "no"}}'
    head = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n"
    server = scripted_server(head % len(body) + body, chunked(b"one\n"))
    assert b"".join(Client(ApiAccess(server.url, "t")).output("a", "7-x", follow=True)) == b"one\n"
    assert [request.split()[1].partition(b"&")[2] for request in server.received] == [b"follow=true", b"piece=true"]


def test_following_output_resumes_at_the_new_port_of_a_restarted_agent(scripted_server: Any) -> None:
    """The agent returns on another port after a delay, and at first has no leader."""
    old = scripted_server(chunked(b"one\n", ended=False))
    body = b'{"error": {"code": "no_leader", "message": "no"}}'
    head = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n"
    new = scripted_server(head % len(body) + body, chunked(b"two\n"))
    found = iter([None, ApiAccess(new.url, "t")])
    client = Client(ApiAccess(old.url, "t"), lambda before: next(found, before))
    assert b"".join(client.output("a", "7-x", follow=True)) == b"one\ntwo\n"
    assert len(old.received) == 1


def output_chunk(content: bytes, over: str, offset: int) -> bytes:
    """Return a response that contains one chunk of an execution's output."""
    extra_headers = b"X-Meshcron-Over: %s\r\nX-Meshcron-Offset: %d\r\n" % (over.encode(), offset)
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n%s\r\n%s" % (len(content), extra_headers, content)


def test_following_output_requests_one_chunk_after_another_until_it_ends(scripted_server: Any) -> None:
    """An agent that is not a replica returns a job's output in chunks. The client takes the next offset from each
    response instead of counting bytes, because a chunk may skip output that was discarded."""
    server = scripted_server(
        output_chunk(b"one\n", "false", 4),
        output_chunk(b"", "false", 4),
        output_chunk(b"[gap]", "false", 99),
        output_chunk(b"z", "true", 100),
    )
    assert b"".join(Client(ApiAccess(server.url, "t")).output("a", "7-x", follow=True)) == b"one\n[gap]z"
    assert [line.split(b"offset=")[1].split(b"&")[0] for line in server.received] == [b"0", b"4", b"4", b"99"]


@pytest.mark.parametrize("next_offset", [99, 35])
def test_a_stream_reports_missing_bytes_only_if_the_offsets_confirm_them(
    scripted_server: Any, next_offset: int
) -> None:
    """With the offset 35, the job itself has printed the line."""
    line = b"\n[meshcron: 95 bytes not kept]\n"
    server = scripted_server(
        chunked(b"one\n", line, b"z"), output_chunk(line, "false", next_offset), output_chunk(b"z", "true", 100)
    )
    content, error = b"", ""
    try:
        for chunk in Client(ApiAccess(server.url, "t")).output("a", "7-x", follow=True):
            content += chunk
    except Failure as failure:
        error = str(failure)
    assert (content, "95 bytes were not kept" in error) == (b"one\n" + line + b"z", next_offset == 99)


def test_stored_output_is_read_in_chunks_with_their_next_offsets(scripted_server: Any) -> None:
    """Reading stops at an empty chunk, or at the last one."""
    server = scripted_server(
        output_chunk(b"one\n", "false", 4),
        output_chunk(b"[gap]", "false", 99),
        output_chunk(b"", "false", 99),
        output_chunk(b"two", "true", 102),
    )
    client = Client(ApiAccess(server.url, "t"))
    assert [chunk[:2] for chunk in client.output_chunks("a", "7-x")] == [(b"one\n", 4), (b"[gap]", 99), (b"", 99)]
    assert [chunk[:2] for chunk in client.output_chunks("a", "7-x", 99)] == [(b"two", 102)]
    assert [line.split(b" ")[1].partition(b"?")[2] for line in server.received] == [
        b"offset=0&piece=true",
        b"offset=4&piece=true",
        b"offset=99&piece=true",
        b"offset=99&piece=true",
    ]


def test_truncated_output_is_an_error_when_not_following(scripted_server: Any) -> None:
    """The client must not present a partial output as complete."""
    server = scripted_server(chunked(b"one\n", ended=False))
    with pytest.raises(Failure, match="cannot connect to an agent"):
        list(Client(ApiAccess(server.url, "t")).output("a", "7-x"))


def test_following_a_silent_job_survives_read_timeouts(scripted_server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A read timeout is not a failure while the agent is reachable: the client reconnects after each one."""
    getresponse = http.client.HTTPConnection.getresponse

    def with_short_timeout(connection: http.client.HTTPConnection) -> http.client.HTTPResponse:
        """The server sends each response in one segment, so the short timeout can expire only after all of it."""
        sock = connection.sock
        assert sock.gettimeout() == module.RESPONSE_SECONDS
        response = getresponse(connection)
        sock.settimeout(0.001)
        return response

    monkeypatch.setattr(http.client.HTTPConnection, "getresponse", with_short_timeout)
    quiet = chunked(b"one\n", ended=False), chunked(ended=False), chunked(ended=False)
    server = scripted_server(*quiet, chunked(b"two\n"), hold=True)
    monkeypatch.setattr(module, "LEADER_WAIT_SECONDS", 0.0)
    assert b"".join(Client(ApiAccess(server.url, "t")).output("a", "7-x", follow=True)) == b"one\ntwo\n"


def test_url_path_encodes_each_segment_separately() -> None:
    assert url_path("jobs", "a/b", "run") == "/v1/jobs/a%2Fb/run"
    assert url_path("jobs", "..") == "/v1/jobs/%2E%2E"
    assert url_path("") == "/v1/"
    assert url_path("jobs", "x\udcff") == "/v1/jobs/x%FF"


@pytest.mark.parametrize("file", sorted(Path(module.__file__).parents[1].rglob("*.py")), ids=lambda file: file.name)
def test_every_api_path_named_in_the_cli_source_exists(file: Path) -> None:
    router = Router(ROUTES)
    for path in re.findall(r"[A-Z]+ (/v1/[a-z/{}-]*)", file.read_text()):
        assert router.find(path), path


def test_a_tls_handshake_timeout_suggests_the_http_url(monkeypatch: pytest.MonkeyPatch) -> None:
    """A plain HTTP server never responds to a TLS handshake, so the client gives up quickly and prints the URL
    to use."""
    monkeypatch.setattr(module, "TLS_SECONDS", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as plain:
        where = f"127.0.0.1:{plain.getsockname()[1]}"
        with pytest.raises(Failure) as failure:
            Client(ApiAccess(f"https://{where}", "")).get("/v1/")
    assert str(failure.value) == (
        f"the server at {where} did not complete a TLS handshake within 0.2 s; "
        f"if it serves only plain HTTP, use --url http://{where}"
    )
    assert failure.value.exit_code == 4


@pytest.mark.parametrize("body", [b"", b"<html>Sign in</html>"])
@pytest.mark.parametrize(
    ("line", "method", "path"),
    [
        ("ls", "GET", "/v1/jobs"),
        ("run a", "POST", "/v1/jobs/a/run"),
        ("output a 1800000000000000000-one", "GET", "/v1/executions/a/1800000000000000000-one/output"),
    ],
)
def test_a_page_of_a_proxy_with_status_200_is_a_failure(cli, agent, line, method, path, body):
    agent.will_respond(method, path, Reply(200, body, {"Content-Type": "text/html; charset=utf-8"}))
    result = cli(*line.split())
    assert (result.exit_code, result.stdout) == (4, "")
    assert result.stderr == f"meshcron: the server at {agent.url} (200 OK) is not a meshcron agent; check --url\n"


@pytest.mark.parametrize(("host", "remedy"), [("127.0.0.1", "start one with"), ("db1", 'setting "http"')])
def test_a_refused_connection_to_another_machine_does_not_advise_starting_an_agent(host, remedy, monkeypatch):
    def refuse(*_arguments):
        raise ConnectionRefusedError

    monkeypatch.setattr(http.client.HTTPConnection, "request", refuse)
    with pytest.raises(Failure, match=remedy):
        Client(ApiAccess(f"https://{host}:8080", "t")).get("/v1/jobs")
