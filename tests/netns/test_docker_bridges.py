"""Docker gives different machines the same addresses, and Compose gives each machine many."""

from __future__ import annotations

import subprocess
import sys

import pytest

from meshcron.runtime.credentials import new_key
from tests.integration.agent.real_agent import environment, wait_for
from tests.netns.machines import Lan
from tests.netns.network import run

pytestmark = pytest.mark.netns

DROP_TCP = (
    'table inet firewall { chain input { type filter hook input priority 0; iif "eth0" ip protocol tcp drop; }; }'
)

SHORT_JOIN = """
import runpy
from meshcron.runtime.invitations import redemption
redemption.TIMEOUT_SECONDS = 2
runpy.run_module("meshcron", run_name="__main__")
"""

BROWSE = """
import os, pathlib
from meshcron.net.keys import parse_key
from meshcron.runtime.doctor.survey import run_survey
for neighbor in run_survey(parse_key(os.environ["MESHCRON_KEY"]), None, pathlib.Path(), (), ()).neighbors:
    print(*neighbor.hosts)
"""


@pytest.fixture
def lan(networks_work, tmp_path):
    lan = Lan("docker", tmp_path, 0)
    try:
        lan.start()
        yield lan
    finally:
        lan.close()


def python(lan, machine, *args, key=""):
    command = [*lan.network.inside(machine.name), sys.executable, *args]
    variables = environment(MESHCRON_KEY=key)
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=60)
    return " ".join((done.stdout + done.stderr).split())


def add_bridges(lan, machine, addresses):
    commands = []
    for number, address in enumerate(addresses):
        commands.append(f"link add br-{number:012x} up type bridge")
        commands.append(f"address add {address}/24 dev br-{number:012x}")
    run("ip", "-n", lan.network.namespace(machine.name), "-batch", "-", stdin="\n".join(commands) + "\n")


def start_behind_firewalls(lan, second_key, *flags):
    """Start two machines that have `docker0`, and between which only mDNS passes."""
    first = lan.add("a", "192.168.7.1", lan.key)
    second = lan.add("b", "192.168.7.2", second_key)
    for machine in lan.machines:
        lan.network.add_docker(machine.name)
        run(*lan.network.inside(machine.name), "nft", DROP_TCP)
    first.launch()
    second.launch(*flags)
    first.wait()
    second.wait()
    lan.leader([first])
    return first, second


def test_machines_with_many_bridges_announce_their_best_addresses(lan):
    first = lan.add("a", "192.168.7.1", lan.key)
    second = lan.add("b", "192.168.7.2", lan.key)
    bridges = [f"172.18.{number}.1" for number in range(18)]
    add_bridges(lan, first, bridges)
    first.launch()
    first.wait()
    lan.leader([first])
    assert python(lan, second, "-c", BROWSE, key=lan.key).split() == [*bridges[:7], "192.168.7.1"]
    add_bridges(lan, second, bridges)
    second.launch()
    lan.wait_until_whole(voters=1)


def test_doctor_does_not_take_its_own_agent_for_another_machine(lan):
    _, second = start_behind_firewalls(lan, lan.key, "--join", "192.168.7.2")
    output = python(lan, second, "-m", "meshcron", "doctor", "--data-dir", second.directory, key=lan.key)
    assert "cannot connect to the agent at 192.168.7.1 on TCP port 8946: timed out" in output
    assert "no other agent could confirm it" in output
    assert "172.17.0.1" not in output


def test_a_blocked_invitation_names_the_other_machine_and_all_its_ports(lan, tmp_path):
    first, second = start_behind_firewalls(lan, new_key().text)
    code = first.ask("POST", "/v1/invitations", {}).json["code"]
    output = python(lan, second, "-c", SHORT_JOIN, "join", code, "--data-dir", tmp_path / "new")
    assert "no agent responds at 192.168.7.1:8946;" in output
    assert "TCP ports 8946, 8947 and 8948" in output
    assert "behind NAT" in output
    assert "networks.md" in output
    wait_for(lambda: "another cluster is on this network" in second.log, "the warning")
    assert "(at 192.168.7.1)" in second.log
