"""Three voters whose links are cut: both ways, one way, and so that two of them hear only the third."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.ledgers import ETCD
from tests.netns.everywhere import Everywhere
from tests.netns.machines import Lan, Machine, formed
from tests.netns.network import between, both_ways
from tests.stalls import Stalls

pytestmark = pytest.mark.netns

CUT_SECONDS = 6.0
"""Several elections long, and twice what is armed ahead."""

ELECTION_SECONDS = 10.0
"""An election takes 1.3 s and a lease 0.6 s. On a busy machine the voters are more patient."""

HEALED_SECONDS = 10.0
"""Lost connections are tried again each second."""

ON_TIME_MS = 1000
"""What is armed ahead starts within milliseconds whoever leads."""


def leads_one_of(machines: list[Machine]) -> bool:
    """Whether all of these follow one of these."""
    leaders = {str(one.mesh()["leader"]) for one in machines}
    return len(leaders) == 1 and leaders <= {one.name for one in machines}


def test_8_a_leader_in_the_minority_stops_and_the_majority_goes_on(
    trio: Lan, ticks: Everywhere, stalls: Stalls
) -> None:
    """The leader alone on its side: it answers 503 to a write and knows of no leader; the others have a new one and run
    every tick. After the cut it follows, and every tick is accounted for."""
    before, old = trio.term(), trio.leader()
    rest = trio.others(old)
    ticks.away(old)
    trio.network.cut(between([old.name], trio.majority_side(rest)))
    with stalls.at_most(ELECTION_SECONDS, "no leader in the minority"):
        wait_for(lambda: old.ask("GET", "/v1/leader").status == 503, "no leader in the minority")
    with stalls.at_most(ELECTION_SECONDS, "a leader in the majority"):
        wait_for(lambda: leads_one_of(rest), "a leader in the majority")
    body = {"name": "nowhere", "schedule": "@manually", "command": "true"}
    assert old.ask("POST", "/v1/jobs", body).status == 503
    assert rest[0].ask("POST", "/v1/jobs", body | {"name": "somewhere"}).status == 201
    ticks.pass_by(CUT_SECONDS)
    trio.network.heal()
    with stalls.at_most(HEALED_SECONDS, "healing"):
        trio.wait_until_whole(voters=3)
    assert old.ask("GET", "/v1/jobs/nowhere").status == 404
    wait_for(lambda: old.ask("GET", "/v1/jobs/somewhere").status == 200, "the write of the others")
    assert trio.term() - before <= 2 + stalls.expired_leases
    ticks.back(old)
    told = ticks.check()
    assert told.lateness_p99_ms(rest, stalls.during_us) < ON_TIME_MS
    assert set(told.states([old])) <= {"success", "skipped"}


@pytest.mark.named
def test_8_a_follower_in_the_minority_is_missed_by_nobody(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """A follower alone on its side: there 503; leader and term stay, also when it comes back."""
    before, leader = trio.term(), trio.leader()
    alone, other = trio.others(leader)
    ticks.away(alone)
    trio.network.cut(between([alone.name], trio.majority_side([leader, other])))
    with stalls.at_most(ELECTION_SECONDS, "no leader in the minority"):
        wait_for(lambda: alone.ask("GET", "/v1/leader").status == 503, "no leader in the minority")
    body = {"name": "nowhere", "schedule": "@manually", "command": "true"}
    assert alone.ask("POST", "/v1/jobs", body).status == 503
    ticks.pass_by(CUT_SECONDS)
    trio.network.heal()
    with stalls.at_most(HEALED_SECONDS, "healing"):
        trio.wait_until_whole(voters=3)
    assert trio.term() - before <= stalls.expired_leases
    ticks.back(alone)
    told = ticks.check()
    assert told.lateness_p99_ms([leader, other], stalls.during_us) < ON_TIME_MS
    assert set(told.states([alone])) <= {"success", "skipped"}


@pytest.mark.parametrize("mute", [True, False], ids=["leader-mute", "leader-deaf"])
def test_9_10_a_leader_that_is_mute_or_deaf_is_replaced_once(
    trio: Lan, ticks: Everywhere, stalls: Stalls, mute: bool
) -> None:
    """One way is cut between the leader and both followers. It steps down, one of the others leads, and there is no
    storm of terms: neither while the cut lasts nor after it."""
    before, old = trio.term(), trio.leader()
    rest = trio.others(old)
    ticks.away(old)
    trio.network.cut((old.name, name) if mute else (name, old.name) for name in trio.majority_side(rest))
    with stalls.at_most(ELECTION_SECONDS, "a new leader"):
        wait_for(lambda: leads_one_of(rest), "a new leader")
    ticks.pass_by(CUT_SECONDS)
    assert leads_one_of(rest)
    trio.network.heal()
    with stalls.at_most(HEALED_SECONDS, "healing"):
        trio.wait_until_whole(voters=3)
    assert trio.term() - before <= 2 + stalls.expired_leases
    ticks.back(old)
    told = ticks.check()
    assert told.lateness_p99_ms(rest, stalls.during_us) < ON_TIME_MS
    assert set(told.states([old])) <= {"success", "skipped"}


@pytest.mark.parametrize("led_by_the_middle", [True, False], ids=["middle-leads", "end-leads"])
def test_11_an_intersecting_cut_leaves_one_leader(
    trio: Lan, ticks: Everywhere, stalls: Stalls, led_by_the_middle: bool
) -> None:
    """A hears B and C, but B and C do not hear each other. Whether A leads or B: the leader and its term stay."""
    before, leader = trio.term(), trio.leader()
    one, other = trio.others(leader)
    ticks.away(other)
    trio.network.cut(both_ways((one.name, other.name) if led_by_the_middle else (leader.name, other.name)))
    ticks.pass_by(CUT_SECONDS)
    assert trio.leader([leader, one]) == leader or stalls.expired_leases
    trio.network.heal()
    with stalls.at_most(HEALED_SECONDS, "healing"):
        trio.wait_until_whole(voters=3)
    assert trio.term() - before <= stalls.expired_leases
    ticks.back(other)
    told = ticks.check()
    assert told.lateness_p99_ms([leader, one], stalls.during_us) < ON_TIME_MS
    assert set(told.states([other])) <= {"success", "skipped"}


@pytest.mark.named
@pytest.mark.usefixtures("networks_work", "ledger")
def test_a_leader_that_reaches_only_etcd_is_replaced(tmp_path: Path) -> None:
    """It keeps its lease, and records the others as offline until one of them evicts it. No tick runs twice."""
    with formed("etcd", tmp_path, 3, ledger=ETCD) as lan:
        ticks = Everywhere(lan, "tick", tmp_path / "starts")
        ticks.begin()
        old = lan.leader()
        rest = lan.others(old)
        ticks.away(*lan.machines)
        lan.network.cut(between([old.name], [one.name for one in rest]))
        wait_for(lambda: leads_one_of(rest), "a leader among the others")
        term = lan.term(rest)
        ticks.pass_by(2 * CUT_SECONDS)
        assert (leads_one_of(rest), lan.term(rest)) == (True, term)
        lan.network.heal()
        lan.wait_until_whole(voters=3)
        ticks.back(*lan.machines)
        assert set(ticks.check().states(lan.machines)) <= {"success", "skipped"}
