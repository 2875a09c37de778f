"""Three voters on a network that loses packets, and with a link that comes and goes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.netns.everywhere import Everywhere
from tests.netns.machines import Lan, formed
from tests.netns.network import between
from tests.stalls import Stalls

pytestmark = pytest.mark.netns

LOSS_PERCENT = 20
FLAP_SECONDS = 0.7
LEADER_CHANGES_MAX = 2

LED_SECONDS = 20
"""How long a leader must stay on average where a fifth of all packets is lost. Its lease ends when the connections to
both followers stall for 0.6 s."""


LATE_MS_MAX = 1000
"""At p99: what is armed ahead has three seconds to arrive. This needs a kernel that lets `resend_soon`
(net/sockets/dial.py) lower the retransmission timeout."""


@pytest.fixture
def trio(networks_work: None, tmp_path: Path, ledger: str) -> Iterator[Lan]:
    """Not the shared cluster: after these faults the voters wait longer for a silent leader."""
    with formed("bad", tmp_path, 3, ledger=ledger) as lan:
        yield lan


def lossy(lan: Lan, ticks: Everywhere, stalls: Stalls, seconds: float) -> int:
    """A fifth of all packets is lost: no member fails, and every tick runs on time. Returns the number of new terms."""
    before = lan.term()
    dead: list[str] = []

    def watch() -> None:
        dead.extend(f"{one.name} says {mesh}" for one in lan.machines if (mesh := one.mesh())["failed"])

    lan.network.lose(LOSS_PERCENT)
    ticks.pass_by(seconds, watch)
    lan.network.heal()
    lan.wait_until_whole(voters=3)
    assert not dead
    assert ticks.check().lateness_p99_ms(lan.machines, stalls.during_us) < LATE_MS_MAX
    return lan.term() - before


def flapping(lan: Lan, ticks: Everywhere, stalls: Stalls, seconds: float) -> None:
    """The leader's cable comes and goes. Once it is replaced nobody follows it again: what it tries while it is gone is
    no election, and what it asks for when it is back is refused."""
    before, leader = lan.term(), lan.leader()
    rest = lan.others(leader)
    ways = between([leader.name], lan.majority_side(rest))
    ticks.away(leader)
    for _ in range(round(seconds / (2 * FLAP_SECONDS))):
        lan.network.cut(ways)
        ticks.pass_by(FLAP_SECONDS)
        lan.network.heal()
        ticks.pass_by(FLAP_SECONDS)
    lan.wait_until_whole(voters=3)
    assert lan.term() - before <= LEADER_CHANGES_MAX + stalls.expired_leases
    ticks.back(leader)
    assert set(ticks.check().states([leader])) <= {"success", "skipped"}


@pytest.mark.named
def test_15_a_fifth_of_all_packets_is_lost(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """Too short for a rate of elections; the long run checks that."""
    lossy(trio, ticks, stalls, 40)


def test_13_a_link_that_flaps(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """A short dose."""
    flapping(trio, ticks, stalls, 10)


@pytest.mark.named
def test_15_a_fifth_of_all_packets_is_lost_for_five_minutes(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """The leader is seldom replaced."""
    assert lossy(trio, ticks, stalls, 300) <= 300 / LED_SECONDS + stalls.expired_leases


@pytest.mark.named
def test_13_a_link_that_flaps_for_two_minutes(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """The full dose."""
    flapping(trio, ticks, stalls, 120)
