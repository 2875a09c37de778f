"""Three voters under network partitions: complete, one-way, and partial, where two voters reach only the third."""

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
"""The duration of a partition: enough for several elections, and twice the 3 s by which runs are dispatched ahead."""

ELECTION_SECONDS = 10.0
"""The time limit for a failover. An election takes 1.3 s and a lease 0.6 s, but on a busy machine the voters use longer
timeouts."""

HEALED_SECONDS = 10.0
"""The time limit for recovery after a partition. Lost connections are retried every second."""

ON_TIME_MS = 1000
"""The limit for start lateness. A dispatched run starts within milliseconds, whichever agent leads."""


def is_led_by_one_of(machines: list[Machine]) -> bool:
    """Whether these machines agree on a leader that is one of them."""
    leaders = {str(one.mesh()["leader"]) for one in machines}
    return len(leaders) == 1 and leaders <= {one.name for one in machines}


def test_8_an_isolated_leader_steps_down_and_the_majority_continues(
    trio: Lan, ticks: Everywhere, stalls: Stalls
) -> None:
    """The isolated leader rejects writes with 503, while the other two elect a new leader and run every tick. After the
    partition, the old leader catches up, and every tick has a record."""
    before, old = trio.term(), trio.leader()
    rest = trio.others(old)
    ticks.away(old)
    trio.network.cut(between([old.name], trio.majority_side(rest)))
    with stalls.at_most(ELECTION_SECONDS, "no leader in the minority"):
        wait_for(lambda: old.ask("GET", "/v1/leader").status == 503, "no leader in the minority")
    with stalls.at_most(ELECTION_SECONDS, "a leader in the majority"):
        wait_for(lambda: is_led_by_one_of(rest), "a leader in the majority")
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
    result = ticks.check()
    assert result.lateness_p99_ms(rest, stalls.during_us) < ON_TIME_MS
    assert set(result.states([old])) <= {"success", "skipped"}


@pytest.mark.named
def test_8_an_isolated_follower_causes_no_election(trio: Lan, ticks: Everywhere, stalls: Stalls) -> None:
    """An isolated follower rejects writes with 503. The term stays the same, also when the follower returns."""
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
    result = ticks.check()
    assert result.lateness_p99_ms([leader, other], stalls.during_us) < ON_TIME_MS
    assert set(result.states([alone])) <= {"success", "skipped"}


@pytest.mark.parametrize("mute", [True, False], ids=["leader-mute", "leader-deaf"])
def test_9_10_a_leader_that_cannot_send_or_cannot_receive_is_replaced(
    trio: Lan, ticks: Everywhere, stalls: Stalls, mute: bool
) -> None:
    """Packets between the leader and both followers are dropped in one direction. A follower takes over, and the term
    rises by at most two during and after the fault."""
    before, old = trio.term(), trio.leader()
    rest = trio.others(old)
    ticks.away(old)
    trio.network.cut((old.name, name) if mute else (name, old.name) for name in trio.majority_side(rest))
    with stalls.at_most(ELECTION_SECONDS, "a new leader"):
        wait_for(lambda: is_led_by_one_of(rest), "a new leader")
    ticks.pass_by(CUT_SECONDS)
    assert is_led_by_one_of(rest)
    trio.network.heal()
    with stalls.at_most(HEALED_SECONDS, "healing"):
        trio.wait_until_whole(voters=3)
    assert trio.term() - before <= 2 + stalls.expired_leases
    ticks.back(old)
    result = ticks.check()
    assert result.lateness_p99_ms(rest, stalls.during_us) < ON_TIME_MS
    assert set(result.states([old])) <= {"success", "skipped"}


@pytest.mark.parametrize("led_by_the_middle", [True, False], ids=["middle-leads", "end-leads"])
def test_11_a_short_partial_partition_does_not_change_the_leader(
    trio: Lan, ticks: Everywhere, stalls: Stalls, led_by_the_middle: bool
) -> None:
    """A reaches B and C, but B and C cannot reach each other. The leader and its term stay the same, whether A or B
    leads."""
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
    result = ticks.check()
    assert result.lateness_p99_ms([leader, one], stalls.during_us) < ON_TIME_MS
    assert set(result.states([other])) <= {"success", "skipped"}


@pytest.mark.named
@pytest.mark.usefixtures("networks_work", "ledger")
def test_a_leader_that_reaches_only_etcd_is_replaced(tmp_path: Path) -> None:
    """A leader is cut off from the other agents, but can still renew its lease in etcd. Another agent takes the
    leadership from it, and keeps it. No tick runs twice."""
    with formed("etcd", tmp_path, 3, ledger=ETCD) as lan:
        ticks = Everywhere(lan, "tick", tmp_path / "starts")
        ticks.begin()
        old = lan.leader()
        rest = lan.others(old)
        ticks.away(*lan.machines)
        lan.network.cut(between([old.name], [one.name for one in rest]))
        wait_for(lambda: is_led_by_one_of(rest), "a leader among the others")
        term = lan.term(rest)
        ticks.pass_by(2 * CUT_SECONDS)
        assert (is_led_by_one_of(rest), lan.term(rest)) == (True, term)
        lan.network.heal()
        lan.wait_until_whole(voters=3)
        ticks.back(*lan.machines)
        assert set(ticks.check().states(lan.machines)) <= {"success", "skipped"}
