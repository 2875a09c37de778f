"""docs/networks.md with real firewalls, and with Docker's bridge network."""

import json
import re

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers
from tests.systemd.clusters import INSTALL
from tests.systemd.test_container import OVERRIDE, machine_with_image

pytestmark = [pytest.mark.systemd, pytest.mark.named]

PACKAGES = {"ufw": ("ufw",), "firewalld": ("firewalld", "netbase")}  # firewalld needs /etc/protocols
ENABLE = {"ufw": "ufw --force enable", "firewalld": "systemctl start firewalld && firewall-cmd --state"}
NO_VOTE = "It runs jobs, but cannot get a vote"


def documented_commands(firewall):
    """The commands of the manual that open the ports, for the network of the test machines."""
    page = (layers.CHECKOUT / "docs/networks.md").read_text()
    block = re.search(rf"^With {firewall}\b.*?^```bash\n(.*?)^```", page, re.MULTILINE | re.DOTALL)[1]
    return "set -e\n" + block.replace("192.0.2.0", "10.77.0.0")


def invitation(member):
    return member.json("meshcron invite --json")["code"]


def voters(member):
    return [one["Name"] for one in member.json("meshcron members --json") if one["voter"]]


def network_findings(machine):
    """The warnings of `doctor` about the network and the voters. It must find no problem."""
    findings = machine.json("meshcron doctor --json")["findings"]
    warnings = [one for one in findings if one["status"] == "warning"]
    return [one for one in warnings if one["check"] not in {"backup", "receivers"}]


@pytest.mark.parametrize("firewall", ENABLE)
def test_a_machine_behind_a_firewall_runs_jobs_and_votes_once_its_ports_are_open(machines, firewall):
    first, second = machines.add_with_package(), machines.add_with_package()
    first.run(INSTALL)
    second.run(f"{INSTALL} --invite {invitation(first)}")
    closed = machines.add(layers.with_packages(firewall, PACKAGES[firewall]))
    closed.run(ENABLE[firewall])

    printed = closed.run(f"/src/scripts/install --invite {invitation(first)} 2>&1", timeout=600)
    assert first.run("meshcron add where @manually --on m3 -- hostname >&2 && meshcron run where --wait") == "m3\n"
    for expected in (NO_VOTE, "8946", "8948", 'voter = "never"'):
        assert expected in printed
    for machine in (first, closed):
        assert ["fewer than 3 voters" in one["message"] for one in network_findings(machine)] == [True]
    assert voters(first) == ["m1"]

    closed.run(documented_commands(firewall))
    wait_for(lambda: voters(first) == ["m1", "m2", "m3"], "three voters", 120)
    assert network_findings(first) == network_findings(closed) == []


def enable_bridge_networks(host):
    """Restore Docker's default networking. It writes the sysctls of the machine's own network namespace."""
    host.run("mkdir /run/proc && mount -t proc proc /run/proc && mount --bind /run/proc/sys/net /proc/sys/net")
    host.run("cat >/etc/docker/daemon.json && systemctl restart docker", json.dumps({"storage-driver": "vfs"}))


def test_an_agent_in_a_bridge_network_runs_jobs_without_published_ports(machines):
    server, host = machines.add_with_package(), machine_with_image(machines)
    server.run(INSTALL)
    enable_bridge_networks(host)
    host.run("cat >/src/conf/compose.override.yaml", OVERRIDE)
    host.run("sed -i 's/network_mode: host/hostname: box/' /src/conf/compose.yaml")
    host.run(f"cd /src/conf && docker compose run -T --rm meshcron join {invitation(server)}")
    server.run("meshcron secret set WORD", stdin="hidden\n")
    meshcron = "docker exec meshcron meshcron"

    for job in ("created", "recreated"):
        host.run("cd /src/conf && docker compose up -d --force-recreate")
        wait_for(lambda: host.attempt(f"{meshcron} status").returncode == 0, "the agent", 120)
        host.run(f"{meshcron} add {job} @manually --on box --secret WORD -- 'echo $(hostname) ${{#WORD}}'")
        assert server.run(f"meshcron run {job} --wait") == "box 6\n"

    assert host.run("docker port meshcron; ss -Hltn sport = 8947") == ""
    assert NO_VOTE in server.run("meshcron doctor")
    assert NO_VOTE in host.run(f"{meshcron} doctor")
