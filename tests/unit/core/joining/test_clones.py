"""Detecting cloned data directories: which messages prove that two agents with the same node ID are running."""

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
    ring.on_heartbeat(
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
    """A clone detector in start number 3 of its agent. It has just had a heartbeat from start 7 of another agent."""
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
def test_two_different_processes_with_the_same_start_number_prove_that_an_agent_was_cloned(
    copies: Clones, profile: Profile, finding: CloneCheck
) -> None:
    """An agent counts its starts, so two of its processes have the same start number only if one is a clone. If a peer
    shows a higher number, it may just have restarted. A lower number may come from a delayed message."""
    assert copies.classify(profile, "", NOW_US) == finding


@pytest.mark.parametrize(
    ("echo", "finding"), [("", "unproven"), ("theirs-1", "unproven"), ("mine-x", "unproven"), ("mine-1", "unproven")]
)
def test_a_join_request_that_may_be_old_does_not_prove_that_its_sender_is_a_clone(
    copies: Clones, echo: str, finding: CloneCheck
) -> None:
    """Each agent counts its restarts. A join request has a lower count than its sender's last heartbeat, so it comes
    from a cloned agent or was just delayed. The verdict is `unproven` unless the request contains a nonce that the
    recipient issued recently."""
    assert copies.classify(start(6, "b"), echo, NOW_US) == finding


def test_a_recent_message_with_an_outdated_start_number_proves_that_an_agent_was_cloned(copies: Clones) -> None:
    """A message has a lower start number than its sender had before. It echoes a nonce from a second ago, so it is not
    an old, delayed message. Two copies of that agent must be running."""
    assert copies.classify(start(6, "b"), copies.nonce(NOW_US - SECOND_US), NOW_US) == "copy"


def test_a_restarted_agent_is_admitted_once_its_previous_process_sends_no_heartbeats(copies: Clones) -> None:
    """After two seconds without a heartbeat from the previous process, the new process is no longer suspected of being
    a clone."""
    copies.on_join_request(start(8, "b"), "", Turn(Instant(NOW_US, 0)))
    assert copies.classify(start(8, "b"), "", NOW_US + 2 * SECOND_US) == ""


def test_a_joining_agent_is_a_clone_if_the_original_keeps_sending_heartbeats() -> None:
    """An agent asks to join with the identity of a member, as it would after a restart. But that member keeps sending
    heartbeats. After 3 s the joining agent counts as a clone, and one warning is raised."""
    ring = Ring("own", LAN)
    copies = Clones("own", 3, "mine", ring, LAN)
    warnings: list[object] = []
    for at_us in range(NOW_US, NOW_US + 2 * PROOF_US, LAN.beat_us):
        beat(ring, start(7, "a"), at_us)
        turn = Turn(Instant(at_us, 0))
        finding = copies.classify(start(8, "b"), "", at_us)
        assert finding == ("copy" if at_us - NOW_US >= PROOF_US else "waits")
        copies.on_join_request(start(8, "b"), "", turn)
        warnings += turn.close(0)[1]
    assert len(warnings) == 1


def test_an_agent_detects_that_it_is_a_clone_when_the_original_responds_to_it(copies: Clones) -> None:
    """An agent sends a join request. The response comes from a peer with the same identity and a lower start number.
    The original is therefore still running, and the agent is a clone."""
    assert copies.is_ours(start(2, "b", "own"))
    assert not copies.is_ours(start(3, "mine", "own"))
    assert not copies.is_ours(start(4, "b", "own"))
