"""Two starts of one node id: which message proves that both live, and which of them is told."""

from __future__ import annotations

import pytest

from meshcron.core.joining.clones import PROOF_US, CloneCheck, Clones
from meshcron.core.members.ring import Ring
from meshcron.core.timing import LAN
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Heartbeat, Profile
from tests.unit.core.joining.starts import start

NOW_US = 100 * SECOND_US


def beat(ring: Ring, profile: Profile, at_us: int) -> None:
    ring.heartbeat(
        Heartbeat(
            profile=profile,
            fence=Fence(),
            leader="",
            cluster_us=0,
            wall_us=0,
            running=0,
            applied_index=0,
            roster_index=0,
        ),
        at_us,
    )


@pytest.fixture
def copies() -> Clones:
    """Start 7 of the other agent was heard just now; this agent is in its start 3."""
    ring = Ring("own", LAN)
    ring.start(0)
    beat(ring, start(7, "a"), NOW_US)
    return Clones("own", 3, "mine", ring, LAN)


@pytest.mark.parametrize(
    ("profile", "finding"),
    [
        (start(7, "a"), ""),
        (start(7, "b"), "copy"),
        (start(8, "b"), "waits"),
        (start(6, "b"), "unproven"),
        (start(7, ""), ""),
        (start(1, "b", "nobody heard"), ""),
        (start(3, "mine", "own"), ""),
        (start(4, "b", "own"), "copy"),
        (start(3, "nine", "own"), "copy"),
        (start(3, "late", "own"), "waits"),
        (start(2, "b", "own"), "waits"),
    ],
)
def test_what_a_start_shows(copies: Clones, profile: Profile, finding: CloneCheck) -> None:
    """One number is given once; a higher one may be a restart, a lower one an old message."""
    assert copies.classify(profile, "", NOW_US) == finding


@pytest.mark.parametrize(
    ("echo", "finding"), [("", "unproven"), ("theirs-1", "unproven"), ("mine-x", "unproven"), ("mine-1", "unproven")]
)
def test_an_echo_that_proves_nothing(copies: Clones, echo: str, finding: CloneCheck) -> None:
    """None at all, another gate's, none of ours, one from long ago."""
    assert copies.classify(start(6, "b"), echo, NOW_US) == finding


def test_a_fresh_echo_proves_a_lower_number(copies: Clones) -> None:
    """It was said after what the gate said."""
    assert copies.classify(start(6, "b"), copies.nonce(NOW_US - SECOND_US), NOW_US) == "copy"


def test_a_restart_is_let_in_once_the_earlier_start_is_silent(copies: Clones) -> None:
    """Four beats."""
    copies.met(start(8, "b"), "", Turn(Instant(NOW_US, 0)))
    assert copies.classify(start(8, "b"), "", NOW_US + 2 * SECOND_US) == ""


def test_an_earlier_start_that_is_heard_on_shows_a_copy() -> None:
    """Three seconds after the later one knocked; the operator is told once."""
    ring = Ring("own", LAN)
    copies = Clones("own", 3, "mine", ring, LAN)
    told: list[object] = []
    for at_us in range(NOW_US, NOW_US + 2 * PROOF_US, LAN.beat_us):
        beat(ring, start(7, "a"), at_us)
        turn = Turn(Instant(at_us, 0))
        finding = copies.classify(start(8, "b"), "", at_us)
        assert finding == ("copy" if at_us - NOW_US >= PROOF_US else "waits")
        copies.met(start(8, "b"), "", turn)
        told += turn.close(0)[1]
    assert len(told) == 1


def test_a_gate_of_an_earlier_start_of_ours_makes_us_the_copy(copies: Clones) -> None:
    """Its answer to our knock is new by itself."""
    assert copies.is_ours(start(2, "b", "own"))
    assert not copies.is_ours(start(3, "mine", "own"))
    assert not copies.is_ours(start(4, "b", "own"))
