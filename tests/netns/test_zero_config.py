"""Agents that are told a key and nothing else find each other, by real mDNS, and stay together."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.runtime.credentials import new_key
from tests.integration.agent.real_agent import wait_for
from tests.netns.everywhere import Everywhere
from tests.netns.machines import NOTICED_SECONDS, Lan, Machine
from tests.stalls import Stalls

pytestmark = pytest.mark.netns

DOWN_SECONDS = 4.0
"""Longer than what is armed ahead."""

HERE_SECONDS = 3.0
"""Some ticks that are over, for the checker."""

REFUSED = ("meshcron_refused_total", "gate", "handshake")
JOIN_REQUESTS = 3
SAID = "join requests refused: the key was wrong"


@pytest.fixture
def lan(networks_work: None, tmp_path: Path) -> Iterator[Lan]:
    """Three machines that nobody has set up."""
    lan = Lan("zero", tmp_path, 3)
    try:
        lan.start()
        yield lan
    finally:
        lan.close()


def test_three_machines_with_one_key(lan: Lan, tmp_path: Path, stalls: Stalls) -> None:
    """They form one cluster of three voters. Any one may be killed: the others run every tick, and it finds its way
    back. They may all lose their addresses at once."""
    lan.wait_until_whole(voters=3)
    ticks = Everywhere(lan, "tick", tmp_path / "starts")
    ticks.begin()
    for victim in list(lan.machines):
        before = lan.term()
        killed(lan, victim, ticks)
        assert lan.term() - before <= 2 + stalls.expired_leases
    told = ticks.check()
    for victim in lan.machines:
        # Of one that is killed nobody can know what it did last.
        assert told.states([victim])["lost"] <= 2
    ticks.away(*lan.machines)
    moved(lan)
    ticks.back(*lan.machines)
    ticks.check()


def test_the_real_timers(networks_work: None, tmp_path: Path, stalls: Stalls) -> None:
    """Unmodified agents: a new member votes after 10 s, and one of higher priority takes over after 30 s."""
    lan = Lan("real", tmp_path, 2, "meshcron")
    try:
        lan.start()
        lan.wait_until_whole(voters=1)
        top = lan.add("top", "10.77.0.3", lan.key)
        began = time.monotonic()
        top.launch("--priority", "1000")
        lan.wait_until_whole(voters=3)
        assert time.monotonic() - began > 10
        ticks = Everywhere(lan, "tick", tmp_path / "starts")
        ticks.begin()
        wait_for(lambda: lan.leader() is top, "the hand-over", 60)
        assert time.monotonic() - began > 30 or stalls.expired_leases
        ticks.pass_by(HERE_SECONDS)
        ticks.check()
    finally:
        lan.close()


def killed(lan: Lan, victim: Machine, ticks: Everywhere) -> None:
    """kill -9, and back after a while; the others go on meanwhile."""
    rest = lan.others(victim)
    ticks.away(victim)
    victim.kill()
    wait_for(lambda: lan.leader(rest) in rest, "a leader that lives")
    wait_for(lambda: all(one.mesh()["alive"] == 2 for one in rest), "its death is seen")
    ticks.pass_by(DOWN_SECONDS)
    victim.launch()
    lan.wait_until_whole(voters=3)
    ticks.back(victim)


def moved(lan: Lan) -> None:
    """All are killed, and all come back with other addresses."""
    for machine in lan.machines:
        machine.kill()
    for number, machine in enumerate(lan.machines):
        lan.network.move(machine.name, f"10.77.0.{200 - number}")
    for machine in lan.machines:
        machine.launch()
    lan.wait_until_whole(voters=3)


def test_a_fourth_with_another_key_stays_outside(trio: Lan, tmp_path: Path) -> None:
    """It hears of the others and forms a cluster of its own; told to join there, it knocks, is refused, and ends. Their
    logs say so, once, and a counter how often."""
    network, knocked_at = trio.network, trio.machines[0]
    attempts, before = knocked_at.metrics()[REFUSED], knocked_at.log.count(SAID)
    network.add("stranger", "10.77.0.66")
    stranger = Machine(network, "stranger", tmp_path, new_key().text)
    try:
        stranger.launch("--join", "10.77.0.1")
        wait_for(lambda: not stranger.running, "its end")
        wait_for(lambda: knocked_at.metrics()[REFUSED] >= attempts + JOIN_REQUESTS, "its attempts are counted")
        stranger.launch()
        stranger.wait()
        wait_for(lambda: stranger.mesh()["leader"] == "stranger", "a cluster of its own")
        said = knocked_at.log.count(SAID) - before
        assert said == 1 or (before and not said)  # within a minute of knocks that an earlier story's cuts broke off
        assert stranger.mesh()["members"] == 1
        assert stranger.mesh()["cluster"] != knocked_at.mesh()["cluster"]
        assert [one.mesh()["members"] for one in trio.machines] == [3, 3, 3]
    finally:
        stranger.kill()
        network.remove("stranger")


def test_what_a_default_start_opens(trio: Lan) -> None:
    """Three ports, of which CURVE is the guard, to the network; HTTP to this machine alone. Nothing else listens on
    TCP there."""
    for machine in trio.machines:
        inside = ("ip", "netns", "exec", trio.network.namespace(machine.name))
        shown = subprocess.check_output([*inside, "cat", "/proc/net/tcp", "/proc/net/tcp6"], text=True)
        words = [line.split() for line in shown.splitlines()]
        places = [each[1].split(":") for each in words if len(each) > 3 and each[3] == "0A"]
        open_to_all = {int(port, 16) for address, port in places if address != "0100007F"}
        assert open_to_all == {8946, 8947, 8948}
        assert len(places) == 4


def test_a_machine_gets_another_address(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """While its agent runs, as by DHCP or another Wi-Fi. The others find it there; nothing is lost."""
    before, leader = trio.term(), trio.leader()
    mover, other = [one for one in trio.machines if one is not trio.machines[0]]
    ticks.away(mover)
    trio.network.move(mover.name, "10.77.0.150")

    def found() -> bool:
        shown = {one["Name"]: one["Addr"] for one in other.ask("GET", "/v1/members").json}
        return bool(shown[mover.name] == "10.77.0.150")

    # Its connections still stand where nobody answers; how long it is missed, if at all, is nobody's promise.
    ticks.pass_by(NOTICED_SECONDS)
    wait_for(found, "the others know its new address")
    trio.wait_until_whole(voters=3)
    assert trio.term() - before <= (1 if leader is mover else 0) + stalls.expired_leases
    ticks.back(mover)
    ticks.pass_by(HERE_SECONDS)
    assert set(ticks.check().states([mover])) <= {"success", "skipped"}
