"""The API behind a published port, a Kubernetes Service and nginx on another machine, set up as the manual says.

A namespace stands in for the container, and an nft rule for the engine or kube-proxy, which forward ports the same way.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tomllib
from contextlib import closing

import pytest
import requests
import yaml

from tests.certificates import certificate
from tests.integration.agent.real_agent import READY_SECONDS, ROOT, RealAgent, environment, meshcron
from tests.integration.api.nginx import reserved
from tests.netns.network import Network, run

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

HOST, CLIENT, GATEWAY, CONTAINER = "10.77.0.1", "10.77.0.2", "172.17.0.1", "172.17.0.2"

PUBLISH = f"""
table ip nat {{
    chain published {{ fib daddr type local tcp dport 8080 dnat to {CONTAINER}; }}
    chain from_others {{ type nat hook prerouting priority -100; jump published; }}
    chain from_host {{ type nat hook output priority -100; jump published; }}
}}
"""

STAND_INS = f"""
docker() {{ "$PYTHON" -m "${{@:3}}"; }}
curl() {{ command curl -qsS --noproxy '*' --connect-to ::{HOST}: "$@"; }}
"""


def block(page, title, language):
    """The first code block in this language after a heading."""
    text = (ROOT / "docs" / page).read_text().split(f"\n## {title}\n")[1]
    return re.search(rf"(?ms)^```{language}\n(.*?)^```", text)[1]


class Container:
    """An agent in a bridge network of the machine `host`, which publishes its port 8080."""

    def __init__(self, network, directory):
        self.network, self.directory = network, directory
        self.agent = RealAgent(directory / "data", before=network.inside("container"))
        network.add("host", HOST)
        network.add("client", CLIENT)
        network.add_bare("container")
        network.plug("host", GATEWAY, card="eth1", cable="br1")
        network.plug("container", CONTAINER, cable="br1")
        run(*network.inside("container"), "ip", "route", "add", "default", "via", GATEWAY)
        run(*network.inside("host"), "sysctl", "net.ipv4.ip_forward=1")
        run(*network.inside("host"), "nft", "-f", "-", stdin=PUBLISH)

    def start(self, **variables):
        self.agent.start("--http", variables["MESHCRON_HTTP"], **variables)  # or the flag of RealAgent would win

    def run(self, machine, script):
        variables = environment(PYTHON=sys.executable, MESHCRON_DATA_DIR=str(self.agent.directory))
        command = [*self.network.inside(machine), "bash", "-ec", STAND_INS + script]
        return subprocess.check_output(command, cwd=self.directory, env=variables, text=True, timeout=READY_SECONDS)

    def status(self, machine, url, options=""):
        return self.run(machine, f"curl -o /dev/null -w '%{{http_code}}' -u a:{self.agent.token} {options} {url}")


@pytest.fixture
def network():
    with closing(Network("forwarded")) as made:
        made.start()
        yield made


@pytest.fixture
def container(network, tmp_path):
    made = Container(network, tmp_path)
    yield made
    if made.agent.running:
        assert made.agent.stop() == 0


def test_a_published_port_needs_tls_from_the_host_and_from_other_machines(container):
    service = yaml.safe_load(block("containers.md", "Publish the API", "yaml"))
    assert service["ports"] == ["8080:8080"]
    container.start(**service["environment"])

    for machine in ("host", "client"):
        assert json.loads(container.run(machine, block("containers.md", "Publish the API", "bash")))
        assert container.status(machine, "https://nas.example.org:8080/v1/jobs", "--cacert meshcron.pem") == "200"
        assert container.status(machine, "http://nas.example.org:8080/v1/jobs") == "403"
    assert container.status("host", "https://localhost:8080/v1/jobs", "--cacert meshcron.pem") == "200"

    link = json.loads(container.run("container", "docker exec meshcron meshcron ui --json"))["url"]
    assert link.startswith("https://nas.example.org:8080/")
    browser = "curl -f --cacert meshcron.pem --cookie cookies --cookie-jar cookies"
    assert (
        container.run("client", f"{browser} '{link}' && {browser} https://nas.example.org:8080/v1/jobs").strip() == "[]"
    )


def test_a_pod_with_a_mounted_certificate_passes_both_probes_and_serves_its_service(container, tmp_path):
    pod = yaml.safe_load(block("containers.md", "Health checks", "yaml"))
    chain, key = certificate(tmp_path, "DNS:meshcron.default.svc")
    key.chmod(0o644)  # as Kubernetes mounts a Secret
    variables = {one["name"]: one["value"] for one in pod["env"]} | {"MESHCRON_API_NAMES": "meshcron.default.svc"}
    container.start(**variables, MESHCRON_TLS_CERT=str(chain), MESHCRON_TLS_KEY=str(key))

    probe = pod["livenessProbe"]["httpGet"]
    container.run("host", f"command curl -qfsS --noproxy '*' http://{CONTAINER}:{probe['port']}{probe['path']}")
    container.run("container", '"$PYTHON" -m meshcron.cli.health')
    port_forward = f"command curl -qfsS --noproxy '*' -u a:{container.agent.token} http://localhost:8080/v1/jobs"
    assert json.loads(container.run("container", port_forward)) == []
    assert container.status("client", "https://meshcron.default.svc:8080/v1/jobs", f"--cacert {chain}") == "200"


def test_nginx_on_another_machine_signs_users_in_and_accepts_only_the_agents_certificate(network, tmp_path):
    title = "Sign in through a reverse proxy"
    settings, location = block("proxies.md", title, "toml"), block("proxies.md", title, "nginx")
    network.add("proxy", *tomllib.loads(settings)["proxy"])
    network.add("server", re.search(r"proxy_pass https://([\d.]+):8080", location)[1])
    (config := tmp_path / "meshcron.toml").write_text(settings)
    config.chmod(0o600)
    agent = RealAgent(tmp_path / "data", "--config", str(config), before=network.inside("server"))

    def list_jobs(trusted):
        trusting = location.replace("/etc/nginx/meshcron.pem", str(trusted))
        with (
            reserved(tmp_path) as nginx,
            nginx.serving(f"set $user anna; set $groups staff; {trusting}", before=network.inside("proxy")),
            requests.Session() as browser,
        ):
            browser.verify, browser.trust_env = nginx.certificate, False
            return browser.get(f"{nginx.url}/v1/jobs", headers={"Host": "cron.example.org"}, timeout=READY_SECONDS)

    agent.start("--http", "0.0.0.0:8080")
    try:
        (saved := tmp_path / "meshcron.pem").write_text(meshcron("certificate", "--data-dir", agent.directory).stdout)
        assert list_jobs(saved).json() == []
        assert list_jobs(tmp_path / "certificate.pem").status_code == 502
    finally:
        assert agent.stop() == 0
