"""The API scripts with a real agent, behind the real nginx, and with a forward proxy in the environment."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import RealAgent
from tests.integration.api import nginx
from tests.programs import needs
from tests.unit.test_scripts import run

pytestmark = needs("curl")

SIGN_IN = "/sign-in"
LOCATIONS = """
    error_page 497 =301 https://127.0.0.1:$server_port$request_uri; # nginx's status for plain HTTP on a TLS port
    location /v1/ {{ proxy_pass {agent}; }}
    location /302/ {{ return 302 {sign_in}; }}
    location /303/ {{ return 303 {sign_in}; }}
    location /307/ {{ return 307 /v1/jobs/deploy; }}
    location /308/ {{ absolute_redirect off; return 308 /v1/jobs/deploy; }}
    location /200/ {{ default_type "Text/HTML; charset=utf-8"; return 200 "<h1>Sign in</h1>"; }}
    location /502/ {{ return 502; }}
    location {sign_in} {{ return 200 "Sign in"; }}
"""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path_factory.mktemp("agent") / "data")
    real.start()
    try:
        real.add("deploy")
        yield real
    finally:
        assert real.stop() == 0


@pytest.fixture(scope="module")
def proxy(agent: RealAgent, tmp_path_factory: pytest.TempPathFactory) -> Iterator[nginx.Nginx]:
    locations = LOCATIONS.format(agent=agent.url, sign_in=SIGN_IN)
    with nginx.reserved(tmp_path_factory.mktemp("nginx")) as reserved, reserved.serving(locations):
        yield reserved


@pytest.fixture
def remote(agent: RealAgent, proxy: nginx.Nginx, tmp_path: Path) -> dict[str, str]:
    """The environment of a machine without an agent."""
    return {
        "MESHCRON_URL": proxy.url,
        "MESHCRON_TOKEN": agent.token,
        "MESHCRON_DATA_DIR": str(tmp_path),
        "CURL_CA_BUNDLE": proxy.certificate,
    }


def redirected(target: str) -> str:
    return f"the request was redirected to {target}; set MESHCRON_URL to an address that serves the API itself"


@pytest.mark.parametrize(
    ("command", "path", "code"),
    [
        ("job-run deploy", "/v1/jobs/deploy?pretty=true", 47),
        ("job-run --wait deploy", "/v1/runs/0/result", 4),
        ("job-add deploy @daily false", "/v1/jobs?pretty=true", 47),
        ("job-toggle deploy", "/v1/jobs/deploy/toggle?pretty=true", 47),
        ("job-rm deploy", "/v1/jobs/deploy?pretty=true", 47),
        ("job-show deploy", "/v1/jobs/deploy?pretty=true", 47),
        ("job-list", "/v1/jobs?pretty=true", 47),
        ("executions deploy", "/v1/executions/deploy?pretty=true", 47),
        ("cluster-status", "/v1/?pretty=true", 47),
        ("smoke-test", "/v1/jobs?pretty=true", 47),
    ],
)
def test_a_redirect_to_https_fails_each_script_and_is_not_followed(agent, proxy, remote, command, path, code):
    before = agent.call("GET", "/v1/jobs")
    done = run(*command.split(), **remote | {"MESHCRON_URL": f"http://127.0.0.1:{proxy.port}"})
    assert (done.returncode, done.stderr.splitlines()[:1]) == (code, [redirected(proxy.url + path)])
    assert agent.call("GET", "/v1/jobs") == before
    assert agent.executions("deploy") == []


@pytest.mark.parametrize(
    ("status", "target"),
    [(302, "{url}" + SIGN_IN), (303, "{url}" + SIGN_IN), (307, "{url}/v1/jobs/deploy"), (308, "/v1/jobs/deploy")],
)
def test_every_kind_of_redirect_fails_and_names_its_target(agent, proxy, remote, status, target):
    done = run("job-run", "deploy", **remote | {"MESHCRON_URL": f"{proxy.url}/{status}"})
    assert (done.returncode, done.stderr) == (47, redirected(target.format(url=proxy.url)) + "\n")
    assert agent.executions("deploy") == []


@pytest.mark.parametrize(
    "command",
    [
        *(
            f"{script} deploy"
            for script in ("job-run", "job-run --wait", "job-toggle", "job-rm", "job-show", "executions")
        ),
        *(
            "job-add deploy @daily false",
            "job-list",
            "cluster-status",
            "smoke-test",
            "api GET /ready",
            "api GET /v1?pretty",
        ),
    ],
)
def test_a_sign_in_page_with_status_200_fails_each_script(proxy, remote, command):
    done = run(*command.split(), **remote | {"MESHCRON_URL": f"{proxy.url}/200"})
    assert done.returncode == (4 if "--wait" in command else 47)
    assert done.stderr.startswith("the response is a web page")


def test_a_page_of_the_agent_and_an_error_page_keep_their_exit_codes(agent, proxy, remote):
    page = run("api", "GET", "/docs", MESHCRON_DATA_DIR=agent.directory)
    assert (page.returncode, "<html" in page.stdout, page.stderr) == (0, True, "")
    assert run("job-list", **remote | {"MESHCRON_URL": f"{proxy.url}/502"}).returncode == 22


def test_a_created_job_and_an_unchanged_job_are_no_redirects(agent, remote):
    """201 has a Location header, and 304 has a status between those of the redirects."""
    created = run("job-add", "new", "@manually", "true", **remote)
    assert (created.returncode, json.loads(created.stdout)["name"], created.stderr) == (0, "new", "")
    options = "--header", "If-None-Match: *", "--write-out", "%{http_code}"
    unchanged = run("api", "GET", "/v1/jobs/new", *options, **remote)
    assert (unchanged.returncode, unchanged.stdout, unchanged.stderr) == (0, "304", "")


def test_the_caller_of_api_can_ask_curl_to_follow_a_redirect(remote):
    done = run("api", "GET", "/307/", "--location", **remote)
    assert (done.returncode, json.loads(done.stdout)["name"], done.stderr) == (0, "deploy", "")


@pytest.fixture
def dead_proxy() -> Iterator[str]:
    """The URL of a port that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{closed.getsockname()[1]}"


@pytest.mark.parametrize("variable", ["http_proxy", "ALL_PROXY"])
@pytest.mark.parametrize("host", ["", "127.0.0.1", "localhost"])
def test_the_local_agent_is_reached_without_a_proxy(agent, dead_proxy, variable, host):
    url = host and agent.url.replace("127.0.0.1", host)
    done = run("job-show", "deploy", MESHCRON_DATA_DIR=agent.directory, MESHCRON_URL=url, **{variable: dead_proxy})
    assert (done.returncode, done.stderr) == (0, "")
    assert json.loads(done.stdout)["name"] == "deploy"


def test_plain_http_to_a_tunnel_does_not_give_the_token_to_a_proxy(agent, dead_proxy):
    tunnel = {"MESHCRON_DATA_DIR": "/nonexistent", "MESHCRON_URL": agent.url, "MESHCRON_TOKEN": agent.token}
    done = run("job-show", "deploy", **tunnel, http_proxy=dead_proxy)
    assert (done.returncode, done.stderr) == (0, "")


def test_https_to_an_agent_without_tls_names_the_remedy(agent):
    done = run("job-list", MESHCRON_DATA_DIR="/nonexistent", MESHCRON_URL=agent.url.replace("http", "https"))
    assert (done.returncode, "begin MESHCRON_URL with http://" in done.stderr) == (35, True)


def test_another_address_is_reached_through_the_proxy(remote, dead_proxy):
    done = run("job-list", **remote, https_proxy=dead_proxy)
    assert done.returncode == 7
    assert f"port {dead_proxy.rpartition(':')[2]}" in done.stderr
    assert "no agent is running" not in done.stderr
