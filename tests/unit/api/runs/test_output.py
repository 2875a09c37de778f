"""The output of an execution: read in full, from an offset, followed live, or as server-sent events."""

from __future__ import annotations

import asyncio
import http.client
import json
import re
from collections.abc import Callable
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from meshcron.api import routes
from meshcron.api.access.settings import ApiSettings
from meshcron.api.runs.output import CHUNK_BYTES
from meshcron.cli.base.client import NEXT_STEPS
from meshcron.cli.base.failures import from_response
from meshcron.domain.model import Execution, Status
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.errors import NoLeader
from meshcron.service.cluster_views import ALIVE, FAILED
from meshcron.service.forwarder import VIA_HEADER
from meshcron.service.reads.executions import read_output
from meshcron.service.service import COMMIT_WAIT_SECONDS
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.api.conftest import SETTINGS


@pytest.fixture
def running(cluster: FakeCluster) -> Execution:
    """A running execution that has written one line."""
    cluster.add_job("a")
    execution = cluster.add_execution("a", Status.RUNNING)
    cluster.outputs[execution.id] = b"one\n"
    return execution


def path(execution: Execution, query: str = "") -> str:
    return f"/v1/executions/a/{execution.public_id}/output{query}"


def test_output_bytes_are_returned_unchanged_by_both_output_urls(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    cluster.outputs[running.id] = b"caf\xc3\xa9 \xff\x00\r\n"
    answer = admin("GET", path(running))
    assert answer.body == b"caf\xc3\xa9 \xff\x00\r\n"
    assert answer.headers["Content-Type"] == "text/plain; charset=UTF-8"
    assert admin("GET", f"/v1/jobs/a/executions/{running.public_id}/output").body == answer.body
    assert admin("HEAD", path(running)).body == b""


def test_output_starts_at_the_given_offset_and_is_empty_past_the_end(admin: Client, running: Execution) -> None:
    assert admin("GET", path(running, "?offset=2")).body == b"e\n"
    assert admin("GET", path(running, "?offset=4")).body == b""
    assert admin("GET", path(running, "?offset=400")).body == b""


@pytest.mark.parametrize("query", ["?offset=-1", "?offset=x", "?offset=", "?follow=perhaps"])
def test_invalid_output_parameter_gets_a_json_error(admin: Client, running: Execution, query: str) -> None:
    answer = admin("GET", path(running, query))
    assert answer.status == 400
    assert answer.error["field"] in {"offset", "follow"}


def test_output_of_an_unknown_execution_or_job_gets_a_specific_error_code(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    assert admin("GET", "/v1/executions/a/none/output").error["code"] == "unknown_execution"
    assert admin("GET", "/v1/executions/none/1/output").error["code"] == "unknown_job"


def test_output_of_several_chunks_is_returned_completely(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    cluster.outputs[running.id] = bytes(range(256)) * 1024
    cluster.end(running.id)
    assert len(cluster.outputs[running.id]) == 4 * CHUNK_BYTES
    assert admin("GET", path(running)).body == cluster.outputs[running.id]


def test_stored_tail_is_returned_when_the_full_output_is_gone(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    execution = cluster.add_execution("a", output_tail="the end\n")
    assert admin("GET", path(execution)).body == b"the end\n"


@pytest.mark.parametrize(
    ("file", "offset", "size", "tail", "body"),
    [
        (b"", 0, 5000, "end\n", b"\n[meshcron: 4996 bytes not kept]\nend\n"),
        (b"", 1000, 5000, "end\n", b"\n[meshcron: 3996 bytes not kept]\nend\n"),
        (b"", 4998, 5000, "end\n", b"d\n"),
        (b"", 5000, 5000, "end\n", b""),
        (b"begin", 0, 5000, "end\n", b"begin\n[meshcron: 4991 bytes not kept]\nend\n"),
        (b"e", 0, 4, "end\n", b"end\n"),
        (b"", 0, 2, "\ufffd\n", "\ufffd\n".encode()),
        (b"", 0, 3000, "\ufffd" * 1365, b"\n[meshcron: 1635 bytes not kept]\n" + "\ufffd".encode() * 1365),
    ],
    ids=["gone", "gone midway", "in the tail", "at the end", "cut off", "short", "short binary", "long binary"],
)
def test_a_line_names_the_bytes_that_neither_the_file_nor_the_record_has(
    admin: Client, cluster: FakeCluster, file: bytes, offset: int, size: int, tail: str, body: bytes
) -> None:
    cluster.add_job("a")
    execution = cluster.add_execution("a", output_tail=tail, output_bytes=size)
    cluster.outputs[execution.id] = file
    assert admin("GET", path(execution, f"?offset={offset}")).body == body


def stream(admin: Client, target: str, headers: dict[str, str] | None = None) -> http.client.HTTPResponse:
    """Send a GET request and return the response without reading its body."""
    connection = http.client.HTTPConnection("127.0.0.1", admin.port, timeout=20)
    connection.request("GET", target, headers={"Authorization": f"Bearer {admin.token}", **(headers or {})})
    return connection.getresponse()


def test_the_follow_parameter_streams_new_output_until_the_execution_ends(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    response = stream(admin, path(running, "?follow=true"))
    assert response.read1() == b"one\n"
    cluster.outputs[running.id] += b"two\n"
    assert response.read1() == b"two\n"
    cluster.outputs[running.id] += b"three\n"
    cluster.end(running.id)
    assert response.read() == b"three\n"


def test_a_forwarded_request_for_live_output_gets_one_chunk_instead_of_a_stream(
    start: Callable[[ApiSettings], int], cluster: FakeCluster, running: Execution
) -> None:
    """A client asks for live output with `?follow=true`, and another agent forwards the request. That agent cannot
    relay a stream, so the response has one chunk. Its headers give the next offset, and say whether the output has
    ended."""
    admin = Client(start(replace(SETTINGS, passing_secret="ours")), SECRETS["admin"])
    via_header = {VIA_HEADER: "ours node-2"}
    first = admin("GET", path(running, "?follow=true"), headers=via_header)
    assert (first.body, first.headers["X-Meshcron-Over"], first.headers["X-Meshcron-Offset"]) == (
        b"one\n",
        "false",
        "4",
    )
    assert [
        kind for kind, *_ in events(admin("GET", path(running, "?follow=true"), headers=via_header | SSE).body)
    ] == ["output"]
    cluster.end(running.id)
    last = admin("GET", path(running, "?follow=true&offset=4"), headers=via_header)
    assert (last.body, last.headers["X-Meshcron-Over"], last.headers["X-Meshcron-Offset"]) == (b"", "true", "4")


def test_the_piece_parameter_returns_one_chunk_of_output_and_the_next_offset(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    """A client reads a job's output chunk by chunk with `?piece=true`. The header `X-Meshcron-Over` becomes `true` when
    the execution has ended and all output has been read."""
    cluster.outputs[running.id] = b"x" * (CHUNK_BYTES + 5)
    chunks = []
    for offset in (0, CHUNK_BYTES, CHUNK_BYTES + 5):
        answer = admin("GET", path(running, f"?piece=true&offset={offset}"))
        chunks.append((len(answer.body), answer.headers["X-Meshcron-Over"], int(answer.headers["X-Meshcron-Offset"])))
    assert chunks == [(CHUNK_BYTES, "false", CHUNK_BYTES), (5, "false", CHUNK_BYTES + 5), (0, "false", CHUNK_BYTES + 5)]
    cluster.end(running.id)
    last = admin("GET", path(running, f"?piece=true&offset={CHUNK_BYTES + 5}"))
    assert (last.body, last.headers["X-Meshcron-Over"]) == (b"", "true")


def test_followed_output_is_aborted_when_its_machine_becomes_unreachable(
    admin: Client, cluster: FakeCluster, running: Execution, caplog: pytest.LogCaptureFixture
) -> None:
    """If the stream ended normally, the client would take the partial output for complete. An agent restart is not an
    error, so nothing is logged."""
    response = stream(admin, path(running, "?follow=true"))
    assert response.read1() == b"one\n"
    cluster.unread = NoLeader("the machine of this run cannot serve its output at the moment; try again")
    with pytest.raises(http.client.IncompleteRead):
        response.read()
    assert caplog.messages == []
    assert admin("GET", path(running)).error["code"] == "no_leader"


def test_follow_waits_for_the_first_output(admin: Client, cluster: FakeCluster, running: Execution) -> None:
    cluster.outputs[running.id] = b""
    response = stream(admin, path(running, "?follow=true"))
    assert cluster.reads > 0
    cluster.outputs[running.id] = b"x"
    cluster.end(running.id)
    assert response.read() == b"x"


def events(body: bytes) -> list[tuple[str, int, dict[str, object]]]:
    """Parse an event stream into the kind, id and data of each event."""
    found = []
    for block in body.decode().split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.splitlines() if not line.startswith(":"))
        if fields:
            found.append((fields["event"], int(fields["id"]), json.loads(fields["data"])))
    return found


SSE = {"Accept": "text/event-stream"}


def test_output_event_stream_has_the_text_and_a_final_end_event(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    """The id of each event is the offset to resume from. The `end` event has the status of the execution."""
    response = stream(admin, path(running, "?follow=true"), SSE)
    assert response.headers["Content-Type"] == "text/event-stream"
    first = response.read1()
    cluster.end(running.id, Status.FAILED)
    found = events(first + response.read())
    assert found[0] == ("output", 4, {"output": "one\n"})
    assert [kind for kind, _, _ in found] == ["output", "end"]
    assert (found[1][1], found[1][2]["status"]) == (4, "failed")


def test_an_output_stream_sends_its_end_event_only_after_the_result_is_recorded(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    """A process has exited, but its result is not yet recorded. A client that streams the output gets it at once. The
    final `end` event, which has the status, follows when the result is recorded."""
    cluster.ended.add(running.id)
    # Without `follow=true`, the response does not wait for the `end` event.
    assert [kind for kind, _, _ in events(admin("GET", path(running), headers=SSE).body)] == ["output"]
    response = stream(admin, path(running, "?follow=true"), SSE)
    assert [kind for kind, _, _ in events(response.read1())] == ["output"]
    cluster.end(running.id, Status.FAILED)
    assert [(kind, data["status"]) for kind, _, data in events(response.read())] == [("end", "failed")]


def test_an_output_stream_is_aborted_if_the_result_of_the_execution_is_not_committed(
    admin: Client, cluster: FakeCluster, running: Execution, caplog: pytest.LogCaptureFixture
) -> None:
    """A process has exited, but its result is not committed in time, for example because there is no leader. The stream
    of its output breaks off without the final `end` event. A client that reconnects after the commit gets that event.
    """
    cluster.ended.add(running.id)
    response = stream(admin, path(running, "?follow=true"), SSE)
    assert [kind for kind, _, _ in events(response.read1())] == ["output"]
    cluster.monotonic_seconds += COMMIT_WAIT_SECONDS
    with pytest.raises(http.client.IncompleteRead):
        response.read()
    assert caplog.messages == []
    cluster.end(running.id)
    again = admin("GET", path(running, "?follow=true"), headers={**SSE, "Last-Event-ID": "4"})
    assert [(kind, data["status"]) for kind, _, data in events(again.body)] == [("end", "success")]


def test_output_events_do_not_split_multibyte_characters(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    """An incomplete character is held back until its remaining bytes arrive, and the event id is the offset at which it
    begins."""
    cluster.outputs[running.id] = b"gr\xc3"
    response = stream(admin, path(running, "?follow=true"), SSE)
    first = response.read1()
    assert events(first) == [("output", 2, {"output": "gr"})]
    cluster.outputs[running.id] += b"\xb6\xff\n"
    cluster.end(running.id)
    assert events(response.read())[0] == ("output", 6, {"output": "ö\ufffd\n"})


def test_output_events_resume_from_last_event_id(admin: Client, cluster: FakeCluster, running: Execution) -> None:
    """A browser sends Last-Event-ID when it reconnects."""
    cluster.end(running.id)
    answer = admin("GET", path(running), headers={**SSE, "Last-Event-ID": "2"})
    assert events(answer.body)[0] == ("output", 4, {"output": "e\n"})
    assert events(admin("GET", path(running), headers=SSE).body)[0][2] == {"output": "one\n"}


def test_the_output_stream_of_a_running_execution_has_no_end_event(admin: Client, running: Execution) -> None:
    """A client requests the output as server-sent events, without `?follow=true`. It gets the output so far, but not
    the `end` event that marks a finished execution."""
    assert [kind for kind, _, _ in events(admin("GET", path(running), headers=SSE).body)] == ["output"]


def test_a_client_that_reconnects_to_a_finished_output_stream_gets_204(
    admin: Client, cluster: FakeCluster, running: Execution
) -> None:
    """A browser reconnects whenever an event stream closes. If it has already received the final `end` event, it gets
    204, which stops the reconnecting."""
    cluster.end(running.id)
    last = admin("GET", path(running, "?follow=true"), headers=SSE).body.decode().split("\nid: ")[-1].split("\n")[0]
    again = admin("GET", path(running, "?follow=true"), headers={**SSE, "Last-Event-ID": last})
    assert (again.status, again.body) == (204, b"")
    # A client that has all output but missed the `end` event gets that event.
    cut_off = admin("GET", path(running, "?follow=true"), headers={**SSE, "Last-Event-ID": "4"})
    assert [kind for kind, *_ in events(cut_off.body)] == ["end"]
    from_start = admin("GET", path(running, "?follow=true"), headers={**SSE, "Last-Event-ID": "0"})
    assert [kind for kind, *_ in events(from_start.body)] == ["output", "end"]


@pytest.mark.parametrize(
    ("status", "facts", "line"),
    [
        (FAILED, {SOMETIMES_OFFLINE: "true"}, 'agent2 is asleep, .* when it is back, or wake it with "meshcron wake'),
        (FAILED, {}, "agent2 is offline, and the output of this run is there; try again when it is back$"),
        (ALIVE, {SOMETIMES_OFFLINE: "true"}, 'timed out; "meshcron doctor" finds the cause'),
    ],
)
def test_error_for_unreachable_output_says_whether_its_machine_is_asleep_or_offline(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, status: int, facts: dict[str, str], line: str
) -> None:
    """The CLI recommends `meshcron doctor` only if the machine is neither asleep nor offline."""
    cluster.add_job("a")
    execution = cluster.add_execution("a", Status.RUNNING, agent="agent2", node_id="node-2")
    leader, second = cluster.member_views()
    monkeypatch.setattr(cluster, "member_views", lambda: [leader, replace(second, status=status, facts=facts)])
    forwarder = Mock(ran_here=lambda _: False, output=AsyncMock(side_effect=NoLeader("timed out")))
    with pytest.raises(NoLeader) as raised:
        asyncio.run(read_output(cluster.service(), forwarder, execution, 0, CHUNK_BYTES))
    error = routes.error_response(raised.value).error
    assert re.search(line, str(from_response(503, error, NEXT_STEPS[str(error["code"])])))
