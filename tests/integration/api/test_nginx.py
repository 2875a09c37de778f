"""The web page and the API of a real agent behind the real nginx."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import closing, contextmanager
from html import unescape
from urllib.parse import urljoin

import pytest
import requests

from tests.integration.agent.real_agent import (
    READY_SECONDS,
    ROOT,
    RealAgent,
    environment,
    meshcron,
    reserved_ports,
    until_there,
    wait_for,
)
from tests.integration.api.nginx import reserved
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster

pytestmark = pytest.mark.slow


class Site:
    """An agent whose `public_url` is the proxy, and a client that sends the headers of a browser."""

    def __init__(self, agent, nginx, session, prefix):
        self.agent, self.nginx, self.session, self.url = agent, nginx, session, nginx.url + prefix
        session.verify, session.trust_env = nginx.certificate, False
        session.headers["Accept"] = "text/html"

    def serving(self, location):
        self.session.cookies.clear()
        self.session.close()
        return self.nginx.serving(location.replace("AGENT", self.agent.url))

    def get(self, path, **more):
        return self.session.get(self.url + path, timeout=READY_SECONDS, **more)

    def submit(self, page, origin="", **fields):
        key = re.search(r'name="form_key" value="(\w+)"', page.text)[1]
        headers = {"Origin": origin or self.nginx.url, "Sec-Fetch-Site": "same-origin"}
        return self.session.post(page.url, {"form_key": key, **fields}, headers=headers, timeout=READY_SECONDS)

    def sign_in(self, path):
        page = self.submit(self.get(path), token=self.agent.token)
        assert (page.status_code, page.url) == (200, self.url + path)
        return page


@contextmanager
def running(directory, prefix):
    with reserved(directory) as nginx, requests.Session() as session:
        agent = RealAgent(directory / "data", "--public-url", nginx.url + prefix)
        agent.start()
        try:
            agent.add("hello")
            yield Site(agent, nginx, session, prefix)
        finally:
            agent.stop()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running(tmp_path_factory.mktemp("nginx"), "") as found:
        yield found


def documented(heading):
    """The first nginx block of a section of the manual, for an agent on loopback, which has no certificate."""
    section = (ROOT / "docs/proxies.md").read_text().partition(f"# {heading}\n")[2]
    block = re.search(r"```nginx\n(.*?)```", section, re.DOTALL)[1]
    return re.sub(r"https?://[\d.]+:8080", "AGENT", re.sub(r" *proxy_ssl_.*\n", "", block))


@pytest.mark.parametrize(
    "more",
    ["", "proxy_set_header Host $host;", "proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto https;"],
)
def test_the_public_url_setting_is_enough_to_allow_writes_through_a_proxy(site, more):
    """Behind nginx, the `Host` header may differ from the address that the browser uses. With `public_url` set, the
    agent still accepts that browser's forms. It refuses forms from any other origin."""
    with site.serving(f"location / {{ proxy_pass AGENT; {more} }}"):
        page = site.sign_in("/ui/jobs/hello")
        assert [cookie.secure for cookie in site.session.cookies] == [True]
        assert "/ui/runs/" in site.submit(page, do="run").url
        for origin in ("https://127.0.0.1:1", f"http://localhost:{site.nginx.port}", "null"):
            assert site.submit(page, origin, do="run").status_code == 403


def test_the_documented_nginx_config_for_tls_works(site):
    with site.serving(documented("Serve the page through a reverse proxy")):
        assert "/ui/runs/" in site.submit(site.sign_in("/ui/jobs/hello"), do="run").url


def test_the_documented_nginx_config_for_signing_in_works(site, tmp_path):
    """The configuration works on a port other than 443, and without `public_url`."""
    agent = RealAgent(tmp_path / "data", "--proxy", "127.0.0.1", "--proxy-role", "staff=operator")
    agent.start()
    block = documented("Sign in through a reverse proxy").replace("AGENT", agent.url)
    try:
        agent.add("hello")
        with site.serving(f"set $user anna; set $groups staff; {block}"):
            assert "/ui/runs/" in site.submit(site.get("/ui/jobs/hello"), do="run").url
    finally:
        agent.stop()


def wait_for_line(response, text):
    assert any(text in line for line in response.iter_lines(chunk_size=1))


def test_events_arrive_despite_the_default_buffering_of_nginx(site):
    with site.serving("location / { proxy_pass AGENT; }"):
        site.sign_in("/ui/jobs")
        with site.get("/v1/events", stream=True) as events:
            site.agent.add("added")
            wait_for_line(events, b"added")


@pytest.mark.parametrize("accept", ["text/event-stream", "text/plain"])
def test_live_output_arrives_despite_the_default_buffering_of_nginx(site, tmp_path, accept):
    """The first line arrives while the job still runs."""
    name = accept.partition("/")[2]
    site.agent.add(name, f"echo first; {until_there(tmp_path / 'end')}")
    site.agent.call("POST", f"/v1/jobs/{name}")
    [execution] = wait_for(lambda: [one for one in site.agent.executions(name) if one["status"] == "running"])
    path = f"/v1/jobs/{name}/executions/{execution['id']}/output?follow=true"
    try:
        with site.serving("location / { proxy_pass AGENT; }"):
            site.sign_in("/ui/jobs")
            with site.get(path, stream=True, headers={"Accept": accept}) as output:
                wait_for_line(output, b"first")
        assert site.agent.executions(name)[0]["status"] == "running"
    finally:
        (tmp_path / "end").touch()


@pytest.fixture(scope="module")
def prefixed(tmp_path_factory):
    with running(tmp_path_factory.mktemp("prefix"), "/tools/cron") as found:
        yield found


@pytest.mark.parametrize("target", ["AGENT", "AGENT/"], ids=["prefix kept", "prefix removed"])
def test_the_web_ui_works_under_a_path_prefix(prefixed, target):
    """nginx serves the web UI under `/tools/cron/`. All links, forms, redirects and cookies use that prefix."""
    site = prefixed
    site.agent.add("hello", """echo ' href="/ui/x"'""", cwd="/tmp")
    with site.serving(f"location /tools/cron/ {{ proxy_pass {target}; }} location / {{ return 418; }}"):
        run = site.submit(site.sign_in("/ui/jobs/hello"), do="run")
        assert run.url.startswith(f"{site.url}/ui/runs/")
        assert [cookie.path for cookie in site.session.cookies] == ["/tools/cron"]
        assert site.get("/").url == f"{site.url}/ui/"
        paths = ("/ui/", "/ui/jobs", "/ui/jobs/hello", "/ui/history", "/ui/agents", "/ui/settings", "/ui/new", "/docs")
        html = run.text + "".join(site.get(path).text for path in paths)
        links = {unescape(link) for link in re.findall(r'="(/(?:tools|ui|v1|docs)[^"]*)"', html)}
        assert {link for link in links if not link.startswith("/tools/cron/")} == set()
        for link in links - {"/tools/cron/ui/logout"}:
            assert site.session.head(urljoin(site.url, link), timeout=READY_SECONDS).status_code == 200, link
        # A path in the job's own settings must not be rewritten.
        edit = site.get("/ui/jobs/hello/edit").text
        assert ('value="/tmp"' in edit, "href=&quot;/ui/x" in edit) == (True, True)
        assert site.get("/v1/openapi.json").json()["servers"] == [{"url": "/tools/cron"}]
        run.url = f"{site.url}/ui/logout"
        assert (site.submit(run).url, len(site.session.cookies)) == (f"{site.url}/ui/login", 0)


def test_the_command_line_works_with_a_path_prefix(prefixed):
    """Commands work at the agent's own address and through the proxy, and the link from `meshcron ui` signs the user
    in."""
    site = prefixed
    with site.serving("location /tools/cron/ { proxy_pass AGENT; }"):
        link = json.loads(meshcron("ui", "--json", "--data-dir", site.agent.directory).stdout)["url"]
        assert site.session.get(link, timeout=READY_SECONDS).url == f"{site.url}/ui/remember"
        listed = meshcron(
            "ls", "--url", site.url, MESHCRON_TOKEN=site.agent.token, SSL_CERT_FILE=site.nginx.certificate
        )
        assert "hello" in listed.stdout, listed.stderr


def test_a_sign_in_over_https_at_a_worker_sets_a_secure_cookie(tmp_path):
    """A worker forwards the sign-in to the leader, which cannot see that the browser uses HTTPS. The session cookie
    must still have the `Secure` flag."""
    with reserved(tmp_path) as nginx, requests.Session() as session, closing(RealCluster(tmp_path / "c", "ab")) as real:
        leader, worker = real.agents
        leader.start()
        wait_for(lambda: leader.leader_name, "a cluster")
        worker.start("--voter", "never", "--public-url", nginx.url)
        wait_for(lambda: worker.leader_name, "a member", FORM_SECONDS)
        token, site = (leader.directory / "admin.token").read_text().strip(), Site(worker, nginx, session, "")
        for more in ("", "proxy_set_header X-Forwarded-Proto https;"):
            with site.serving(f"location / {{ proxy_pass AGENT; {more} }}"):
                assert site.submit(site.get("/ui/jobs"), token=token).url == f"{site.url}/ui/jobs"
                assert [cookie.secure for cookie in session.cookies] == [True]
        for scheme, is_secure in (("https", True), ("http", False)):
            link = leader.call("POST", "/v1/login-links")["path"]
            headers = {"X-Forwarded-Proto": scheme}
            response = session.get(worker.url + link, headers=headers, allow_redirects=False, timeout=READY_SECONDS)
            assert [cookie.secure for cookie in response.cookies] == [is_secure]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Agents that keep their ports across a restart."""
    with closing(RealCluster(tmp_path_factory.mktemp("cluster"), ("leader", "follower", "worker"))) as real:
        real["worker"].flags += ("--voter", "never")
        for agent in real.agents:
            agent.flags += tuple(reserved_ports())
            agent.start()
            wait_for(lambda agent=agent: agent.leader_name, "a member", FORM_SECONDS)
        yield real


@contextmanager
def in_background(variables, output, *args):
    """Runs a command, and waits for its first output."""
    command = [sys.executable, "-m", "meshcron", *args]
    with output.open("w") as file, subprocess.Popen(command, env=variables, stdout=file) as process:
        try:
            wait_for(output.read_text, "the first line")
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("name", ["worker", "follower", "leader"])
def test_commands_follow_a_run_across_a_restart_of_the_agent_behind_the_proxy(cluster, tmp_path, name):
    """nginx responds with 502 while the agent is down. The job starts once, and no output is lost or repeated."""
    agent, leader, log = cluster[name], cluster["leader"], tmp_path / "access.log"
    leader.add(name, f"echo first; {until_there(tmp_path / 'end')}; echo last; exit 7", tags={"meshcron.host": name})
    token = (leader.directory / "admin.token").read_text().strip()
    block = documented("Serve the page through a reverse proxy").replace("AGENT", agent.url)
    with reserved(tmp_path) as nginx, nginx.serving(f"access_log {log}; {block}"):
        variables = environment(MESHCRON_URL=nginx.url, MESHCRON_TOKEN=token, SSL_CERT_FILE=nginx.certificate)
        with (
            in_background(variables, tmp_path / "run", "run", name, "--wait") as run,
            in_background(variables, tmp_path / "output", "output", name, "-f") as output,
        ):
            agent.stop()
            wait_for(lambda: re.search(r'/v1/runs/.*" 502 ', log.read_text()) or run.poll(), "a 502")
            agent.start()
            # `run --wait` does not wait for the output of a machine that still counts as offline.
            wait_for(lambda: {one["Status"] for one in leader.call("GET", "/v1/members")} == {1}, "all are online")
            (tmp_path / "end").touch()
            assert (run.wait(FORM_SECONDS), output.wait(FORM_SECONDS)) == (7, 0)
    assert [(tmp_path / file).read_text() for file in ("run", "output")] == ["first\nlast\n"] * 2
    assert len(leader.executions(name)) == 1
