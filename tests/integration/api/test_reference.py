"""A real agent serves the nine original routes, and the examples of docs/reference/rest-api.md work.

MESHCRON_TEST_URL and MESHCRON_TEST_TOKEN select an agent that is already running."""

from __future__ import annotations

import base64
import json
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.integration.agent.real_agent import ROOT, RealAgent, environment
from tests.integration.api.agent_under_test import Agent
from tests.integration.api.original_routes import CREATE, NEW_JOB, ROUTES, Route, assert_fields
from tests.programs import needs

PAGE = (ROOT / "docs/reference/rest-api.md").read_text()
ADDRESS_SHOWN = "127.0.0.1:8080"

JOB = str(NEW_JOB["name"])
RAN = "reference_job"
"""A job that has run once."""

SAVE_TOKEN, *EXAMPLES = re.findall(r"(?ms)^```bash\n(.*?)^```", PAGE)
DEFINE_CALL = SAVE_TOKEN.splitlines()[-1]

needs_curl = needs("curl")


@pytest.fixture
def session_with_jobs(agent: Agent) -> Iterator[requests.Session]:
    """An HTTP session. JOB and RAN exist during the test."""
    with requests.Session() as session:
        session.headers["Authorization"] = f"Bearer {agent.token}"
        for name, command in ((JOB, "true"), (RAN, "date")):
            body = {"name": name, "schedule": "@yearly", "command": command}
            assert session.put(f"{agent.url}/v1/jobs/{name}", json=body, timeout=10).status_code == 201
        assert session.post(f"{agent.url}/v1/jobs/{RAN}?wait=20", timeout=30).status_code == 200
        yield session
        for name in (JOB, RAN):
            session.delete(f"{agent.url}/v1/jobs/{name}", timeout=10)


def curl(command: str, home: Path) -> tuple[str, dict[str, str], Any]:
    """Runs a curl command in a shell, and returns the status, the headers and the JSON of its response."""
    script = f'curl() {{ command curl -sS -i --max-time 60 "$@"; }}\n{DEFINE_CALL}\n{command}'
    variables = environment(HOME=str(home), http_proxy="unusable://proxy", no_proxy="")  # it would get the token
    done = subprocess.run(["bash", "-c", script], env=variables, capture_output=True, check=True)
    head, _, body = done.stdout.partition(b"\r\n\r\n")
    status, *lines = head.decode("latin-1").split("\r\n")
    return status.removeprefix("HTTP/1.1 "), dict(line.split(": ", 1) for line in lines), json.loads(body)


def send(route: Route, agent: Agent, home: Path) -> tuple[str, dict[str, str], Any]:
    (home / ".meshcron-netrc").write_text(f"default login meshcron password {agent.token}\n")
    if route is CREATE:  # only a new job may name a tag that no machine has
        requests.delete(f"{agent.url}/v1/jobs/{JOB}", auth=("", agent.token), timeout=10).raise_for_status()
    return curl(route.curl(agent.address, RAN if "executions" in route.path else JOB), home)


@needs_curl
@pytest.mark.parametrize("route", ROUTES, ids=str)
def test_each_route_returns_its_status_fields_and_types(
    route: Route, agent: Agent, session_with_jobs: requests.Session, tmp_path: Path
) -> None:
    status, headers, body = send(route, agent, tmp_path)
    assert status == route.status, body
    assert headers["Content-Type"] == "application/json; charset=UTF-8"
    assert headers["X-Whom"]
    assert_fields(body, route.fields)


@needs_curl
def test_the_request_to_create_a_job_stores_every_field_that_it_sends(
    agent: Agent, session_with_jobs: requests.Session, tmp_path: Path
) -> None:
    _, _, created = send(CREATE, agent, tmp_path)
    for response in (created, session_with_jobs.get(f"{agent.url}/v1/jobs/{JOB}", timeout=10).json()):
        assert {key: response[key] for key in NEW_JOB} == NEW_JOB
        assert (response["success_count"], response["error_count"]) == (0, 0)
        assert response["last_success"] == response["last_error"] == "0001-01-01T00:00:00Z"


def test_the_pretty_parameter_formats_the_json(agent: Agent, session_with_jobs: requests.Session) -> None:
    plain = session_with_jobs.get(f"{agent.url}/v1/jobs", timeout=10)
    pretty = session_with_jobs.get(f"{agent.url}/v1/jobs?pretty=true", timeout=10)
    assert "\n" not in plain.text
    assert "\n" in pretty.text
    assert [job["name"] for job in plain.json()] == [job["name"] for job in pretty.json()]


def test_an_execution_reports_its_success_times_and_output(agent: Agent, session_with_jobs: requests.Session) -> None:
    [shown] = session_with_jobs.get(f"{agent.url}/v1/executions/{RAN}", timeout=10).json()
    assert (shown["job_name"], shown["success"]) == (RAN, True)
    assert shown["output"]
    assert "2012" < shown["started_at"] <= shown["finished_at"]


def test_deleting_a_job_also_deletes_its_executions(agent: Agent, session_with_jobs: requests.Session) -> None:
    assert session_with_jobs.delete(f"{agent.url}/v1/jobs/{RAN}", timeout=10).status_code == 200
    assert session_with_jobs.get(f"{agent.url}/v1/jobs/{RAN}", timeout=10).status_code == 404
    assert session_with_jobs.get(f"{agent.url}/v1/executions/{RAN}", timeout=10).status_code == 404


VARYING = {"next", "started_at", "finished_at", "last_success", "output", "version", "Port"}
"""The fields of the page's responses whose value depends on the time or the machine."""


def as_shown(found: Any, shown: Any, key: str = "") -> Any:
    """`found`, shortened to the fields that the page shows. A varying value of the right type becomes the page's."""
    if isinstance(shown, dict) and shown:
        return {name: as_shown(found[name], value, name) for name, value in shown.items()}
    if isinstance(shown, list):
        return [as_shown(item, shown[0]) for item in found]
    return shown if key in VARYING and type(found) is type(shown) else found


def save_token(agent: RealAgent, home: Path) -> None:
    script = SAVE_TOKEN.replace("sudo meshcron", f"{shlex.quote(sys.executable)} -m meshcron")
    variables = environment(HOME=str(home), MESHCRON_DATA_DIR=str(agent.directory))
    subprocess.run(["bash", "-ec", script], env=variables, check=True)


class OtherService(BaseHTTPRequestHandler):
    """Responds with the credentials that it was sent."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.headers.get("Authorization", "").encode())


def test_the_saved_token_is_private_and_is_not_sent_to_another_local_service(tmp_path: Path) -> None:
    """Python's requests, like pip and wget, reads ~/.netrc without being asked to."""
    agent, home = RealAgent(tmp_path / "data"), tmp_path / "home"
    home.mkdir()
    agent.start()
    try:
        save_token(agent, home)
    finally:
        assert agent.stop() == 0
    [saved] = home.iterdir()
    assert saved.stat().st_mode & 0o777 == 0o600

    def sent_credentials() -> str:
        with HTTPServer(("127.0.0.1", 0), OtherService) as service:
            threading.Thread(target=service.handle_request, daemon=True).start()
            client = f"import requests; print(requests.get('http://127.0.0.1:{service.server_port}').text, end='')"
            return subprocess.check_output([sys.executable, "-c", client], env=environment(HOME=str(home)), text=True)

    assert sent_credentials() == ""
    saved.rename(home / ".netrc")
    assert sent_credentials() == "Basic " + base64.b64encode(f"meshcron:{agent.token}".encode()).decode()


@needs_curl
def test_the_page_has_an_example_of_each_route_which_returns_what_it_shows(tmp_path: Path) -> None:
    table = re.findall(r"^\| \[`(.+)`\]\S+ \| (\d+) \|", PAGE, re.MULTILINE)
    assert sorted(table) == sorted((str(route), route.status[:3]) for route in ROUTES)
    responses = map(json.loads, re.findall(r"(?ms)^```json\n(.*?)^```", PAGE))
    agent = RealAgent(tmp_path / "data", "--name", "db1", "--tag", "role=db")
    agent.start()
    try:
        save_token(agent, tmp_path)
        for (request, expected_status), command, shown in zip(table, EXAMPLES, responses, strict=True):
            method = re.findall(r"-X (\w+)", command) or ["POST" if " -d " in command else "GET"]
            assert [*method, *re.findall(r"/v1/[\w/-]*", command)] == request.format(name=JOB).split()
            status, _, body = curl(command.replace(ADDRESS_SHOWN, agent.url), tmp_path)
            assert (status[:3], as_shown(body, shown)) == (expected_status, shown)
    finally:
        assert agent.stop() == 0
