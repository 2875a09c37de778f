"""Cluster formation on realistic networks: with Docker, a second network card, only IPv6, or an unplugged cable."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.netns import without_ipv6
from tests.netns.machines import Lan, Machine
from tests.selection import in_ci
from tests.stalls import Stalls

pytestmark = pytest.mark.netns

FORMED_SECONDS = 20.0
"""The time limit from the start of three agents until they are one fully connected cluster."""

LEADERLESS_SECONDS = 1.0
"""The time limit from killing the leader until a new one is elected."""

BACK_SECONDS = 15.0
"""The time limit for a machine to rejoin once it is reachable. It announces its address and reconnects within seconds.
"""

OFFLINE_SECONDS = 6.0
"""An outage long enough for the other agents to declare a machine failed."""

STARTS = 20

NAMES = ("a", "b", "c")


@pytest.fixture
def lan(networks_work: None, tmp_path: Path) -> Iterator[Lan]:
    """A network without machines."""
    lan = Lan("cards", tmp_path, 0)
    try:
        lan.start()
        yield lan
    finally:
        lan.close()


def default(lan: Lan) -> None:
    """Each machine has one network card and no configuration."""
    for number, name in enumerate(NAMES, 1):
        lan.add(name, f"10.77.0.{number}", lan.key).launch()


def docker_first(lan: Lan) -> None:
    """Docker's bridge is older than the network card, and has the same address on each machine."""
    for number, name in enumerate(NAMES, 1):
        machine = lan.add_bare(name)
        lan.network.add_docker(name)
        lan.network.plug(name, f"10.77.0.{number}")
        machine.launch()


def other_card_first(lan: Lan) -> None:
    """The first network card of each machine is on an isolated network."""
    for number, name in enumerate(NAMES, 1):
        machine = lan.add_bare(name)
        lan.network.plug(name, f"192.168.{number}.1", card="eth0", cable=f"own-{name}")
        lan.network.plug(name, f"10.77.0.{number}", card="eth1")
        machine.launch()


def in_pairs(lan: Lan) -> None:
    """Each pair of machines shares a network, but no network connects all three."""
    machines = [lan.add_bare(name) for name in NAMES]
    for number, (one, other) in enumerate(pairwise([*NAMES, NAMES[0]]), 1):
        lan.network.plug(one, f"10.78.{number}.1", card="eth1", cable=f"pair-{number}")
        lan.network.plug(other, f"10.78.{number}.2", card="eth0", cable=f"pair-{number}")
    for machine in machines:
        machine.launch()


def kernel_without_ipv6(lan: Lan) -> None:
    """One machine has IPv6 disabled in its kernel."""
    for number, name in enumerate(NAMES, 1):
        before = (sys.executable, without_ipv6.__file__) if number == 1 else ()
        lan.add(name, f"10.77.0.{number}", lan.key).launch(before=before)


def ipv6_alone(lan: Lan) -> None:
    """No machine has an IPv4 address."""
    for number, name in enumerate(NAMES, 1):
        lan.add(name, f"fd00:77::{number}", lan.key).launch()


def ipv6_joined(lan: Lan) -> None:
    """The machines have only IPv6 addresses, and use `--join` instead of mDNS."""
    for number, name in enumerate(NAMES, 1):
        join = () if number == 1 else ("--join", "[fd00:77::1]:8946")
        lan.add(name, f"fd00:77::{number}", lan.key).launch("--no-mdns", "--bind", "::", *join)


def joined(lan: Lan) -> None:
    """mDNS is off, and the second and third machine join through the address of the first."""
    for number, name in enumerate(NAMES, 1):
        join = () if number == 1 else ("--join", "10.77.0.1")
        lan.add(name, f"10.77.0.{number}", lan.key).launch("--no-mdns", *join)


def joined_other_card_first(lan: Lan) -> None:
    """mDNS is off, and the first network card of each machine is on an isolated network."""
    for number, name in enumerate(NAMES, 1):
        machine = lan.add_bare(name)
        lan.network.plug(name, f"192.168.{number}.1", card="eth0", cable=f"own-{name}")
        lan.network.plug(name, f"10.77.0.{number}", card="eth1")
        machine.launch("--no-mdns", *(() if number == 1 else ("--join", "10.77.0.1")))


SETUPS = (
    *(default, docker_first, other_card_first, in_pairs, kernel_without_ipv6),
    *(ipv6_alone, ipv6_joined, joined, joined_other_card_first),
)


def check_formation_and_failover(lan: Lan, setup: Callable[[Lan], None], stalls: Stalls) -> None:
    """Three agents form a cluster in time, and replace a dead leader in time."""
    setup(lan)
    wait_until_one_cluster(lan, stalls)
    lan.wait_until_whole(voters=3)
    assert "mDNS is unavailable" not in lan.logs()
    wait_for(lambda: all(map(_shows_addresses_in_use, lan.machines)), "the addresses in use in the list of members")
    leader = lan.leader()
    rest = lan.others(leader)
    leader.kill()
    with stalls.at_most(LEADERLESS_SECONDS, "the election"):
        wait_for(lambda: _led_by_one_of(rest), "a new leader")


def wait_until_one_cluster(lan: Lan, stalls: Stalls) -> None:
    with stalls.at_most(FORMED_SECONDS, "forming"):
        wait_for(lambda: is_one_cluster(lan), "one cluster", 2 * FORMED_SECONDS)


def is_one_cluster(lan: Lan) -> bool:
    """Whether all agents are members of one cluster, and see each other as alive."""
    if not all((one.directory / "agent.json").exists() for one in lan.machines):
        return False
    return any(lan.whole(lan.machines, voters) for voters in range(1, len(lan.machines) + 1))


def _shows_addresses_in_use(machine: Machine) -> bool:
    """In these setups, 192.168.x.x is an address that no other machine can reach."""
    others = [one for one in machine.ask("GET", "/v1/members").json if one["Name"] != machine.name]
    return not any(one["Addr"].startswith("192.168.") for one in others)


def _led_by_one_of(machines: list[Machine]) -> bool:
    """Whether these machines agree on a leader that is one of them."""
    leaders = {str(one.mesh()["leader"]) for one in machines}
    return len(leaders) == 1 and leaders <= {one.name for one in machines}


@pytest.mark.parametrize("setup", in_ci(SETUPS, *set(SETUPS) - {default, joined}))  # the others include these two
def test_three_machines_form_one_cluster_in_each_network_setup(
    lan: Lan, setup: Callable[[Lan], None], stalls: Stalls
) -> None:
    """Three agents form one cluster and replace a killed leader in time, whatever network cards and addresses their
    machines have."""
    check_formation_and_failover(lan, setup, stalls)


@pytest.mark.named
@pytest.mark.parametrize("start", range(STARTS))
@pytest.mark.parametrize("setup", SETUPS)
@pytest.mark.soak
def test_three_machines_form_one_cluster_in_repeated_starts(
    lan: Lan, setup: Callable[[Lan], None], stalls: Stalls, start: int
) -> None:
    """Cluster formation and failover are repeated 20 times for each network setup, to expose races."""
    check_formation_and_failover(lan, setup, stalls)


def is_seen_offline(lan: Lan, machine: Machine) -> bool:
    """Whether the other agents have noticed that a machine is offline."""
    return all(one.mesh()["alive"] == len(lan.machines) - 1 for one in lan.others(machine))


def wait_until_back(lan: Lan, stalls: Stalls) -> None:
    """Wait until the three machines are one healthy cluster again, and check the time limit."""
    with stalls.at_most(BACK_SECONDS, "the return"):
        lan.wait_until_whole(voters=3)


def test_a_member_rejoins_after_its_network_adapter_is_replugged(lan: Lan, stalls: Stalls) -> None:
    """The kernel sees the replugged adapter as a new interface with the old address. The member is back
    within seconds."""
    default(lan)
    lan.wait_until_whole(voters=3)
    machine = lan.others(lan.leader())[0]
    address = f"10.77.0.{NAMES.index(machine.name) + 1}"
    lan.network.unplug(machine.name)
    wait_for(lambda: is_seen_offline(lan, machine), "its absence is seen")
    time.sleep(OFFLINE_SECONDS)
    lan.network.plug(machine.name, address)
    wait_until_back(lan, stalls)


@pytest.mark.named
def test_a_member_rejoins_after_its_cable_is_reconnected(lan: Lan, stalls: Stalls) -> None:
    """The link goes down and comes back, while the interface keeps its address. The member is back within seconds."""
    default(lan)
    lan.wait_until_whole(voters=3)
    machine = lan.others(lan.leader())[0]
    lan.network.set_cable(machine.name, "down")
    wait_for(lambda: is_seen_offline(lan, machine), "its absence is seen")
    time.sleep(OFFLINE_SECONDS)
    lan.network.set_cable(machine.name, "up")
    wait_until_back(lan, stalls)


@pytest.mark.named
def test_the_cluster_recovers_when_dhcp_changes_every_address(lan: Lan, stalls: Stalls) -> None:
    """Every machine gets an address in another subnet, as when the router is replaced. The agents learn the new
    addresses in time."""
    default(lan)
    lan.wait_until_whole(voters=3)
    for number, machine in enumerate(lan.machines, 1):
        lan.network.move(machine.name, f"192.168.178.{20 + number}")
    expected = {name: f"192.168.178.{20 + number}" for number, name in enumerate(NAMES, 1)}

    def found() -> bool:
        members = lan.machines[0].ask("GET", "/v1/members").json
        return {one["Name"]: one["Addr"] for one in members} == expected

    with stalls.at_most(BACK_SECONDS, "learning the new addresses"):
        wait_for(found, "the new addresses of all", 2 * BACK_SECONDS)
    wait_until_back(lan, stalls)


def test_an_agent_that_starts_before_its_network_joins_later(lan: Lan, stalls: Stalls) -> None:
    """At boot, an agent may start before DHCP has finished. It joins the others once its machine has an address."""
    machines = [lan.add_bare(name) for name in NAMES]
    for number, machine in enumerate(machines[:2], 1):
        lan.network.plug(machine.name, f"10.77.0.{number}")
    for machine in machines:
        machine.launch()
        machine.wait()
    time.sleep(OFFLINE_SECONDS)
    lan.network.plug("c", "10.77.0.3")
    wait_until_one_cluster(lan, stalls)
    lan.wait_until_whole(voters=3)
