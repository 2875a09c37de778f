"""Five machines go through what happens to machines: an upgrade, a sleeping laptop, a new router, a power cut."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.netns.everywhere import Everywhere
from tests.netns.machines import Lan, Machine

pytestmark = pytest.mark.netns

VOTERS = 5

FORMED_SECONDS = 60.0
"""Each new voter is heard for ten seconds first, and they come in pairs."""

BACK_SECONDS = 30.0
"""From the end of the trouble to one whole cluster."""

ASLEEP_SECONDS = 20.0
"""Longer than the others take to give a machine up."""


@pytest.fixture(scope="module")
def five(networks_work: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    """Five voters, whose machines make up for what they miss."""
    lan = Lan("five", tmp_path_factory.mktemp("five"), VOTERS, "tests.soon_raised")
    try:
        lan.start()
        lan.wait_until_whole(VOTERS, FORMED_SECONDS)
        yield lan
    finally:
        lan.close()


@pytest.fixture
def ticks(five: Lan, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Everywhere]:
    """A job each second on all five; `check` compares its records with the starts that it wrote down."""
    job = Everywhere(five, request.node.name, tmp_path / "starts")
    job.begin()
    yield job
    job.end()


def back(lan: Lan, ticks: Everywhere, *machines: Machine) -> None:
    """The trouble is over: wait until all is well, and excuse nobody from then on."""
    lan.wait_until_whole(VOTERS, BACK_SECONDS)
    ticks.back(*machines)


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


def test_a_new_router_gives_new_addresses(five: Lan, ticks: Everywhere) -> None:
    """All machines lose their addresses and get others."""
    ticks.away(*five.machines)
    for number, machine in enumerate(five.machines, 1):
        five.network.move(machine.name, f"192.168.178.{20 + number}")
    back(five, ticks, *five.machines)
    ticks.check()


def test_a_power_cut(five: Lan, ticks: Everywhere) -> None:
    """All machines stop at the same moment, and start again."""
    ticks.away(*five.machines)
    for machine in five.machines:
        machine.kill()
    for machine in five.machines:
        machine.launch()
    back(five, ticks, *five.machines)
    ticks.check()
