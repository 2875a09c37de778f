"""The leader's link flaps, and TCP delivers old messages in the middle of an election."""

from __future__ import annotations

import pytest

from tests.simulation.scenes import at_end, formed_cluster, led, put

CUTS = 4
UP_SECONDS = 0.7

TERMS_MAX = 2
"""Elections allowed, as in netns/test_bad_links.py. The old leader may win once, and lose its lease in the next cut."""

COMMIT_US = (50_000, 100_000, 150_000)
"""Commit times of a busy disk. A vote waits for the disk, so old messages have more time to interfere with it."""

MID_ELECTION_SECONDS = (1.05, 0.85)
"""Cuts of these lengths end while the other voters elect a leader, or just before."""

SEEDS = range(20)


def flap(seed: int, cut_seconds: float) -> None:
    """Cut the leader's link four times. Apart from terms that it wins back, one election must be enough."""
    world = formed_cluster(seed)
    world.use_tcp()
    put(world, "tick")
    for host in world.hosts:
        host.commit_us = COMMIT_US
    world.run_for(1 + world.random.random())
    old = led(world)
    cluster, generation, before = old.agent.cluster, old.agent.generation, old.agent.ledger.term
    for _ in range(CUTS):
        world.split([old])
        world.run_for(cut_seconds)
        world.heal()
        world.run_for(UP_SECONDS)
    at_end(world)
    terms = range(before + 1, max(host.agent.ledger.term for host in world.hosts) + 1)
    winners = [world.log_checks.leaders.get((cluster, generation, term)) for term in terms]
    assert None not in winners, f"an election was disrupted: a term has no leader with seed {seed}"
    assert len(terms) <= TERMS_MAX, f"an election was disrupted: {len(terms)} new terms with seed {seed}"
    assert set(winners[:-1]) <= {old.node_id}, f"an election was disrupted: its winner was deposed with seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_13_a_flapping_leader_link_causes_at_most_two_elections(seed: int) -> None:
    """The leader's link is cut four times for 0.7 s, as in the test with real agents (netns/test_bad_links.py)."""
    flap(seed, 0.7)


@pytest.mark.named
def test_13_a_link_that_returns_during_an_election_does_not_disrupt_it() -> None:
    for seed in SEEDS:
        for seconds in MID_ELECTION_SECONDS:
            flap(seed, seconds)
