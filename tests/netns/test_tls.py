"""An agent whose API listens beyond loopback, and its clients on another machine."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.certificates import certificate
from tests.integration.agent.real_agent import ROOT, RealAgent, environment, wait_for
from tests.netns.network import Network, enter

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

SERVER, CLIENT, PROXY = "10.77.0.1", "10.77.0.2", "10.77.0.3"
PLAIN, SECURE = f"http://{SERVER}:8080", f"https://{SERVER}:8080"
MESHCRON = (sys.executable, "-m", "meshcron")
ETH_P_ALL = 3


class Site:
    """The machines `server`, `client` and `proxy`, and the agent of the first."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network, self.ca = network, directory / "agent.pem"
        self.agent = RealAgent(directory / "data", "--http", "0.0.0.0:8080", before=network.inside("server"))

    def run(self, machine: str, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        own = {"MESHCRON_DATA_DIR": str(self.agent.directory)}
        remote = {"MESHCRON_DATA_DIR": "/nonexistent", "MESHCRON_TOKEN": self.agent.token}
        variables = environment(no_proxy="*", **(own if machine == "server" else remote), **variables)
        line = [*self.network.inside(machine), *command]
        return subprocess.run(line, env=variables, capture_output=True, text=True, check=False, timeout=60)

    def curl(self, url: str, *options: str | Path, on: str = "client") -> tuple[str, str]:
        """The status with the target of a redirect, and the body."""
        output = self.run(on, "curl", "-qs", "-w", r"\n%{http_code} %{redirect_url}", *options, url).stdout
        body, _, status = output.rpartition("\n")
        return status.strip(), body

    def jobs(self, base: str, *options: str | Path, on: str = "client") -> str:
        return self.curl(f"{base}/v1/jobs", "--oauth2-bearer", self.agent.token, *options, on=on)[0]

    def trust(self) -> None:
        self.ca.write_text(self.run("server", *MESHCRON, "certificate").stdout)

    def clients(self, url: str, **variables: str) -> list[subprocess.CompletedProcess[str]]:
        """Send a command with the command line and with a script."""
        commands = [(*MESHCRON, "add", "a"), (ROOT / "scripts/job-add", "b")]
        arguments = ("@manually", "echo confidential")
        return [self.run("client", *one, *arguments, MESHCRON_URL=url, **variables) for one in commands]

    @contextmanager
    def capture(self) -> Iterator[bytearray]:
        """Collect the client's packets of a few requests."""
        with ThreadPoolExecutor(1, initializer=enter, initargs=(self.network.namespace("client"),)) as inside:
            tap = inside.submit(socket.socket, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)).result()
        with tap:
            tap.setblocking(False)
            yield (packets := bytearray())
            with pytest.raises(BlockingIOError):  # noqa: PT012 - the end of the capture
                while True:
                    packets += tap.recv(65_536)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with closing(Network("tls")) as network:
        network.start()
        for machine, address in (("server", SERVER), ("client", CLIENT), ("proxy", PROXY)):
            network.add(machine, address)
        made = Site(network, tmp_path)
        yield made
        if made.agent.running:
            assert made.agent.stop() == 0


def test_plain_http_from_another_machine_is_refused_except_for_probes_pings_and_proxies(site: Site) -> None:
    site.agent.start("--proxy", PROXY)
    status, body = site.curl(f"{PLAIN}/v1/jobs", "--oauth2-bearer", site.agent.token, "-d", "{}")
    error = json.loads(body)["error"]
    assert (status, error["code"], "replace the token" in error["message"]) == ("403", "tls_required", True)
    assert [part for part in (SECURE, "meshcron certificate", "trust_lan") if part not in error["hint"]] == []
    statuses = [site.curl(PLAIN + path)[0] for path in ("/health", "/ready", "/metrics", "/ui/login", "/nothing")]
    assert statuses == ["200", "200", "403", "403", "403"]

    browser = ("-H", "Accept: text/html")
    assert site.curl(f"{PLAIN}/ui/jobs?q=a", *browser)[0] == f"307 {SECURE}/ui/jobs?q=a"
    assert site.curl(f"{PLAIN}/ui/", *browser, "-H", "X-Forwarded-Proto: https")[0] == "403"
    assert (site.jobs(PLAIN, on="proxy"), site.jobs("http://127.0.0.1:8080", on="server")) == ("200", "200")

    added = site.run("server", *MESHCRON, "monitor", "add", "nas", "@daily", "--json")
    [url] = json.loads(added.stdout)["urls"]
    assert (url.startswith("http://"), site.curl(f"{PLAIN}/ping/{url.rpartition('/')[2]}")[0]) == (True, "200")


def test_one_file_makes_all_clients_trust_the_agent_and_they_send_nothing_in_clear_text(site: Site) -> None:
    site.agent.start()
    site.trust()
    link = site.run("server", *MESHCRON, "ui", "--no-open")
    assert (link.stdout[:8], "meshcron certificate" in link.stderr) == ("https://", True)
    with site.capture() as packets:
        for done in site.clients(PLAIN):
            assert (done.returncode > 0, f"use {SECURE}" in done.stderr) == (True, True)
    with site.capture() as encrypted:
        for done in site.clients(f"{SERVER}:8080"):
            assert (done.returncode > 0, "MESHCRON_CA_FILE" in done.stderr) == (True, True)
        assert [done.returncode for done in site.clients(f"{SERVER}:8080", MESHCRON_CA_FILE=str(site.ca))] == [0, 0]
    assert b"tls_required" in packets
    for command, url, remedy in (("ui", PLAIN, SECURE), ("doctor", PLAIN, SECURE), ("doctor", SECURE, "CA_FILE")):
        done = site.run("client", *MESHCRON, command, MESHCRON_URL=url)
        assert remedy in done.stdout + done.stderr
    assert [text for text in (site.agent.token, "confidential") if text.encode() in packets + encrypted] == []
    assert "PRIVATE" not in site.ca.read_text()

    site.network.give("server", "10.77.0.9")
    assert site.jobs("https://10.77.0.9:8080", "--cacert", site.ca) == "200"
    site.ca.write_text(site.ca.read_text(), "utf-16")  # as PowerShell saves it
    assert site.run("client", *MESHCRON, "ls", "--url", SECURE, MESHCRON_CA_FILE=str(site.ca)).returncode == 0


def test_trust_lan_allows_plain_http_with_a_token(site: Site) -> None:
    site.agent.start("--trust-lan")
    site.trust()
    with site.capture() as packets:
        assert [done.returncode for done in site.clients(PLAIN)] == [0, 0]
    assert site.agent.token.encode() in packets
    assert (site.curl(f"{PLAIN}/v1/jobs")[0], site.jobs(SECURE, "--cacert", site.ca)) == ("401", "200")


def test_the_same_rules_hold_with_tls_cert_and_on_the_shared_page(site: Site, tmp_path: Path) -> None:
    chain, key = certificate(tmp_path)
    site.agent.start("--tls-cert", str(chain), "--tls-key", str(key), "--share-http", "0.0.0.0:8443")
    for port in (8080, 8443):
        assert (site.jobs(f"http://{SERVER}:{port}"), site.jobs(f"http://127.0.0.1:{port}", on="server")) == (
            "403",
            "200",
        )
    assert "serves tls_cert" in site.run("server", *MESHCRON, "certificate").stderr


def test_an_agent_without_a_certificate_runs_jobs_and_stays_closed_until_a_reload(site: Site) -> None:
    site.agent.start("--http", "127.0.0.1:8080")
    assert (site.agent.stop(), list(site.agent.directory.glob("ca.*"))) == (0, [])
    (site.agent.directory / "ca.key").mkdir()
    site.agent.start("--http", f"{SERVER}:8080")
    assert "root" in site.run("server", *MESHCRON, "exec", "--all", "--url", f"{SERVER}:8080", "id -un").stdout
    assert "cannot create its certificate" in site.run("server", *MESHCRON, "doctor").stdout
    status, body = site.curl(f"{PLAIN}/ui/", "-H", "Accept: text/html")
    assert (status, "could not create its certificate" in body, site.jobs(SECURE, "-k")) == ("403", True, "000")

    (site.agent.directory / "ca.key").rmdir()
    site.agent.process.send_signal(signal.SIGHUP)
    wait_for(lambda: site.agent.record["config"]["reloads"], "the reload")
    site.trust()
    assert site.jobs(SECURE, "--cacert", site.ca) == "200"
