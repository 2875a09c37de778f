"""A credential gives what it says, and ends when it is ended: on every route and page of real agents."""

from __future__ import annotations

import http.client
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from meshcron.api import routes as api
from meshcron.web import routes as web
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster, three_voters
from tests.unit.api.api_client import Client
from tests.unit.web.conftest import Browser, hidden

pytestmark = pytest.mark.slow

MARKER = "TheWork"
"""Part of every value that a job token must not see."""

WORK = {
    "shell": {
        "command": f"echo done # {MARKER}Command",
        "env": {f"{MARKER}Name": f"{MARKER}Value"},
        "payload": f"{MARKER}Payload",
        "only_if": f"true {MARKER}Check",
        "fail_on_output": f"{MARKER}Pattern",
        "description": f"{MARKER}Description",
        "metadata": {"note": f"{MARKER}Metadata"},
    },
    "no-program": {"command": f"PASSWORD={MARKER}Program psql", "shell": False, "env": {"PATH": f"/{MARKER}Path"}},
    "no-directory": {"command": "true", "cwd": f"/{MARKER}Directory"},
}
"""The last two jobs cannot start, and the reasons of their executions quote them."""

Headers = Mapping[str, str]


class Response(NamedTuple):
    route: str
    status: int
    text: str
    """The headers and the body."""
    is_open: bool
    """Whether the route needs no credential."""

    @property
    def asks_to_sign_in(self) -> bool:
        return self.status == 401 or "Location: /ui/login" in self.text


def send(agent: MeshAgent, method: str, url: str, headers: Headers, body: str | None = None) -> tuple[int, str]:
    """The status and the text of a response. The stream of events has no end, so its body is not read."""
    with closing(http.client.HTTPConnection("127.0.0.1", agent.client.port, timeout=30)) as connection:
        connection.request(method, url, body, {"Origin": agent.url, **headers})
        response = connection.getresponse()
        content = b"" if url.startswith("/v1/events") and response.status == 200 else response.read()
        return response.status, f"{response.headers}{content.decode(errors='replace')}"


def everything(
    agent: MeshAgent, headers: Headers, run: Mapping[str, str], query: str = "", *, any_method: bool = False
) -> Iterator[Response]:
    """Calls each route and page for the job and the execution of `run`. Forms have a valid key.

    With `any_method`, it also tries the methods that a route does not declare.
    """
    form = f"form_key={hidden(Client(agent.client.port)('GET', '/ui/login', headers=headers), 'form_key')}"
    for path, handler in (*api.ROUTES, *web.ROUTES):
        url = path.replace("{id}", run["run_id" if "/runs/" in path else "id"])
        url = re.sub(r"\{\w+\}", run["job_name"], url) + f"?job={run['job_name']}{query}"
        is_form = handler.TAKES_FORMS and path not in {"/ui/logout", "/ui/remember"}  # they would end a control
        body = form if is_form else '{"agents": ["one"]}' if path.endswith("/run-on") else None
        for method in handler.SUPPORTED_METHODS if any_method else handler.methods():
            status, text = send(agent, method, url, headers, body if method == "POST" else None)
            if (need := handler.need(method)) is None:
                assert status in {405, 503}, (method, path)
            yield Response(f"{method} {path}", status, text, need in {None, "open"})


def admitted(agent: MeshAgent, headers: Headers, run: Mapping[str, str], *, any_method: bool = False) -> set[str]:
    """The routes that need a credential, and recognize this one. They may still refuse its role."""
    responses = list(everything(agent, headers, run, any_method=any_method))
    is_removal = "removed from its cluster"
    recognized = [response for response in responses if not (response.is_open or response.asks_to_sign_in)]
    routes = {
        response.route
        for response in recognized
        if not (response.status == 503 and (is_removal in response.text or response.route.startswith("HEAD")))
    }
    assert bool(routes) == any(MARKER in response.text for response in responses)
    return routes


PROTECTED = {
    f"{method} {path}"
    for path, handler in (*api.ROUTES, *web.ROUTES)
    for method in handler.methods()
    if handler.need(method) != "open"
}


def new_token(cluster: RealCluster, name: str, **rights: object) -> Headers:
    """A token that each agent has seen, so that the limit on wrong tokens does not apply to it."""
    secret = cluster.leader.call("POST", "/v1/tokens", {"name": name, **rights})["token"]
    for agent in cluster.agents:
        wait_for(lambda agent=agent: Client(agent.client.port, secret)("GET", "/v1/").status != 401, "the token")
    return {"Authorization": f"Bearer {secret}"}


def revoke(agent: MeshAgent, name: str) -> None:
    assert meshcron("token", "rm", name, "--data-dir", agent.directory).returncode == 0


def sign_in(agent: MeshAgent, token: Headers) -> Browser:
    browser = Browser(agent.client.port)
    assert browser.send("/ui/login", token=token["Authorization"].split()[1]).status == 303
    return browser


def copy_of(browser: Browser) -> Headers:
    return {"Cookie": browser.cookie}


def status_of(agent: MeshAgent, headers: Headers) -> int:
    return send(agent, "GET", "/v1/jobs", headers | {"X-Meshcron-Consistent": "true"})[0]


def open_events(agent: MeshAgent, headers: Headers) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", agent.client.port, timeout=20)
    connection.request("GET", "/v1/events", headers={**headers, "Connection": "close"})
    response = connection.getresponse()
    assert response.status == 200
    return response


def wait_for_end(stream: http.client.HTTPResponse) -> None:
    """The comments that keep a stream open would prevent a timeout of its socket."""
    with closing(stream), suppress(http.client.IncompleteRead, ConnectionError):
        wait_for(lambda: not stream.read1(), "the end of the stream")


def add_work(agent: MeshAgent) -> list[dict[str, str]]:
    """Adds the jobs, and returns an execution of each."""
    request = {"url": f"{agent.url}/health?{MARKER}Url", "headers": f'["X-Key: {MARKER}Header"]', "method": "GET"}
    runs = []
    for name, work in (WORK | {"request": {"executor": "http", "executor_config": request}}).items():
        agent.call(
            "POST", "/v1/jobs", {"name": name, "schedule": "@manually", "tags": {"meshcron.host": "one"}, **work}
        )
        agent.call("POST", f"/v1/jobs/{name}/run?wait=30")
        runs.append(agent.executions(name)[0])
    return runs


def test_every_route_hides_work_from_a_job_token_and_refuses_ended_credentials(tmp_path: Path) -> None:
    """The valid token and cookie are the controls: every route recognizes them, and some routes show them the work."""
    with three_voters(tmp_path) as cluster:
        leader = cluster.leader
        removed = next(agent for agent in cluster.followers if agent.name != "one")
        [follower] = [agent for agent in cluster.followers if agent is not removed]
        runs = add_work(leader)
        hook = new_token(cluster, "hook", jobs=[run["job_name"] for run in runs])
        valid, revoked = (new_token(cluster, name, role=role) for name, role in (("a", "viewer"), ("b", "admin")))
        browser = sign_in(follower, new_token(cluster, "c", role="admin"))
        signed_out, signed_in = copy_of(browser), copy_of(sign_in(follower, valid))
        assert browser.send("/ui/logout", form_on="/ui/jobs").status == 303
        revoke(follower, "b")

        for run in runs:
            assert MARKER in send(follower, "GET", f"/v1/jobs/{run['job_name']}", valid)[1]
        assert [MARKER in run["reason"] for run in runs] == [False, True, True, False]
        streamed = hook | {"Accept": "text/event-stream"}
        responses = [
            *everything(follower, hook, runs[0], any_method=True),
            *(response for run in runs for response in everything(follower, streamed, run, "&wait=30")),
            *everything(leader, hook, runs[1], "&short=true&wait=30"),
        ]
        assert [response for response in responses if MARKER in response.text] == []
        served = [response for response in responses if not response.is_open and response.status != 403]
        assert {response.status for response in served} == {200}
        assert all(any(text in response.text for response in served) for text in ("done", "cwd: ...", "event: end"))

        assert admitted(follower, valid, runs[0]) == admitted(follower, signed_in, runs[0]) == PROTECTED
        for credential in (revoked, signed_out):
            assert admitted(follower, credential, runs[0], any_method=True) == set()

        stream = open_events(removed, valid)
        assert leader.client("DELETE", f"/v1/members/{removed.name}").status == 202
        wait_for(lambda: "was removed" in removed.client("GET", "/ready").body.decode(), "the removal", FORM_SECONDS)
        wait_for_end(stream)
        revoke(leader, "a")
        for credential in (valid, signed_in, hook, signed_out):
            assert admitted(removed, credential, runs[0]) == set()

        leader.stop()
        follower.stop()
        removed.stop()
        removed.start()  # no member can repeat that it was removed
        assert admitted(removed, valid, runs[0], any_method=True) == set()
        visitor = Browser(removed.client.port)
        assert (visitor.send("/ui/login", token=valid["Authorization"].split()[1]).status, visitor.cookie) == (503, "")
        assert "shell" in removed.jobs()
        assert "no longer a member" in meshcron("status", "--data-dir", removed.directory).stdout


def test_a_sign_out_ends_every_copy_of_a_session_and_a_lone_replica_trusts_only_its_own_token(tmp_path: Path) -> None:
    with three_voters(tmp_path) as cluster:
        worker = MeshAgent(tmp_path / "worker", cluster.key_file, "--voter", "never")
        cluster.agents.append(worker)
        cluster.heal()
        leader = cluster.leader
        follower, other = (agent for agent in cluster.followers if agent is not worker)
        leader.add("local", standalone=True, schedule="@daily", tags={"meshcron.host": follower.name})
        token = new_token(cluster, "anna", role="operator")
        kept = sign_in(follower, token)

        # A copy that was remembered ends with the session, and a session ends with the device that it has become.
        first, second, thief = sign_in(worker, token), sign_in(follower, token), Browser(leader.client.port)
        thief.cookie = first.cookie
        copies = [copy_of(first), copy_of(second)]
        for browser in (thief, second):
            assert browser.send("/ui/remember", name="phone").status == 303
            copies.append(copy_of(browser))
        assert {status_of(agent, copy) for agent in cluster.agents for copy in copies} == {200}
        streams = [open_events(other, copy) for copy in copies]
        for browser in (first, second):
            assert (browser.send("/ui/logout", form_on="/ui/jobs").status, browser.cookie) == (303, "")
        assert {status_of(agent, copy) for agent in cluster.agents for copy in copies} == {401}
        assert {status_of(agent, copy_of(kept)) for agent in cluster.agents} == {200}
        for stream in streams:
            wait_for_end(stream)

        def pause(path: str, headers: Headers) -> tuple[int, list[bool]]:
            status = send(follower, "POST", f"/v1/local/{path}", headers)[0]
            return status, [bool(job["paused"]) for job in follower.call("GET", "/v1/local/jobs")]

        wait_for(lambda: follower.call("GET", "/v1/local/jobs"), "the standalone job")
        assert [pause("pause", token), pause("unpause", token)] == [(200, [True]), (200, [False])]
        leader.kill()
        other.kill()
        assert pause("pause", token) == (403, [False])  # even before the replica has noticed
        follower.kill()
        follower.start()
        assert [send(follower, "GET", "/v1/jobs", copy)[0] for copy in (*copies, copy_of(kept))] == [401] * 4 + [200]
        own = {"Authorization": f"Bearer {follower.token}"}
        assert [pause("pause", copy_of(kept)), pause("pause", own)] == [(403, [False]), (200, [True])]
        assert pause("unpause", token) == (403, [True])

        browser = Browser(follower.client.port)
        browser.cookie = kept.cookie
        response = browser.send("/ui/logout", form_on="/ui/jobs")
        assert (response.status, browser.cookie) == (503, "")
        assert b"Signed out only in this browser" in response.body
        assert b"the cluster has no leader" in response.body
