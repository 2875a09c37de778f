"""Five machines go through what happens to machines: an upgrade, a sleeping laptop, a new router, a power cut."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ledgers import selected_ledger
from tests.netns.everywhere import Everywhere, every_second
from tests.netns.machines import NOTICED_SECONDS, Lan, Machine, formed
from tests.shared_cluster import SharedCluster

pytestmark = pytest.mark.netns

VOTERS = 5


BACK_SECONDS = 30.0
"""From the end of the trouble to one whole cluster."""

ASLEEP_SECONDS = 12.0
"""Longer than the others take to give a machine up."""


@pytest.fixture(scope="module")
def shared(
    networks_work: None, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SharedCluster[Lan]]:
    ledger = selected_ledger(request.config)
    with SharedCluster(
        request.session, lambda: formed("five", tmp_path_factory.mktemp("five"), VOTERS, ledger=ledger)
    ) as made:
        yield made


@pytest.fixture
def five(shared: SharedCluster[Lan], ledger: str) -> Lan:
    """Five voters, whose machines catch up on the ticks that they miss."""
    return shared.get()


@pytest.fixture
def ticks(five: Lan, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Everywhere]:
    """A job each second on all five; `check` compares its records with the starts that it wrote down."""
    with every_second(five, tmp_path, request) as job:
        yield job


def back(lan: Lan, ticks: Everywhere, *machines: Machine) -> None:
    """The trouble is over: wait until all is well, and excuse nobody from then on."""
    lan.wait_until_whole(VOTERS, BACK_SECONDS)
    ticks.back(*machines)


@pytest.mark.named
def test_a_rolling_restart(five: Lan, ticks: Everywhere) -> None:
    """One agent after the other ends and starts, as in an upgrade, the leader among them."""
    for machine in five.machines:
        ticks.away(machine)
        machine.stop()
        machine.launch()
        back(five, ticks, machine)
    ticks.check()


def test_a_laptop_sleeps(five: Lan, ticks: Everywhere) -> None:
    """The leader's machine is a laptop: it does nothing for a while, and goes on where it was."""
    machine = five.leader()
    ticks.away(machine)
    machine.sleep()
    ticks.pass_by(ASLEEP_SECONDS)
    machine.wake()
    back(five, ticks, machine)
    ticks.check()


@pytest.mark.embedded_only(reason="the setting names a fixed address in the old network")
def test_a_new_router_gives_new_addresses(five: Lan, ticks: Everywhere) -> None:
    """All machines lose their addresses and get others."""
    ticks.away(*five.machines)
    for number, machine in enumerate(five.machines, 1):
        five.network.move(machine.name, f"192.168.178.{20 + number}")
    ticks.pass_by(NOTICED_SECONDS)
    back(five, ticks, *five.machines)
    ticks.check()


@pytest.mark.named
def test_a_power_cut(five: Lan, ticks: Everywhere) -> None:
    """All machines stop at the same moment, and start again."""
    ticks.away(*five.machines)
    for machine in five.machines:
        machine.kill()
    for machine in five.machines:
        machine.launch()
    back(five, ticks, *five.machines)
    ticks.check()
