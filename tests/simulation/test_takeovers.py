"""After a rollback of the only voter, a replica takes over by itself, or keeps its newer data (invariant 49)."""

from __future__ import annotations

import copy
from collections import Counter

import pytest

from meshcron.core.events import DataChosen
from meshcron.core.ledger import log
from meshcron.core.members.successor import HEARING_US, Successor
from meshcron.core.rollbacks.keeper import Keeper
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import TAKEN_OVER
from tests.simulation.mutations import failure_message, mutate
from tests.simulation.rollback_seeds import Site, check_outcome, run_rollback_seed
from tests.simulation.scenes import ask, led, put

pytestmark = pytest.mark.slow

AUTOMATIC, BY_COMMAND = "automatic takeover", "recovered by the command"


def with_newer_data(seed=1, *, with_memory=False, **machines):
    """Return a site whose replicas have a write that the voter's snapshot lacks."""
    site = Site(seed, **machines)
    site.write()
    site.world.run_for(3)
    site.take_snapshot(with_memory=with_memory)
    site.write()
    site.world.run_for(7)
    return site


def outcome_of(site):
    site.repair()
    site.world.run_for(20)
    return check_outcome(site)


@pytest.mark.parametrize("seed", range(3))
def test_no_data_is_lost_under_random_faults(seed):
    run_rollback_seed(seed, Counter())


@pytest.mark.parametrize("with_memory", [False, True], ids=["disk", "memory"])
def test_the_only_replica_takes_over(with_memory):
    site = with_newer_data(with_memory=with_memory, workers=1)
    site.roll_back()
    assert (outcome_of(site), site.statuses()) == (AUTOMATIC, [TAKEN_OVER])


@pytest.mark.parametrize("replicas", [("laptop",), ("closed",), ("server", "laptop")], ids="+".join)
def test_a_laptop_a_closed_machine_and_one_of_two_replicas_wait_for_the_command(replicas):
    site = with_newer_data(replicas=replicas)
    site.roll_back()
    assert outcome_of(site) == BY_COMMAND


def test_a_write_after_the_rollback_prevents_the_takeover():
    site = with_newer_data()
    site.world.hosts[1].crash()
    site.roll_back()
    site.world.run_for(1)
    name = site.write()
    site.world.run_for(3)
    assert site.acknowledged() >= {name}
    assert outcome_of(site) == BY_COMMAND


def test_a_replica_that_returns_to_a_history_that_was_given_up_does_not_take_over():
    """Both machines are rolled back together. Later, the replica alone returns from a newer snapshot."""
    site = Site(4)
    world, replica = site.world, site.world.hosts[1]
    site.take_snapshot()
    older = copy.deepcopy(replica.disk)
    site.write()
    world.run_for(3)
    newer = copy.deepcopy(replica.disk)
    replica.crash()
    replica.disk = older
    site.roll_back()
    replica.start()
    world.run_for(5)
    name = site.write()
    world.run_for(3)
    replica.crash()
    replica.disk = newer
    replica.start()
    world.run_for(5)
    assert (site.keepers(), name in site.writes_on(world.leader())) == ([replica], True)


def test_a_write_just_after_the_start_waits_for_the_evidence():
    site = with_newer_data()
    replica = site.world.hosts[1]
    site.world.cuts.add((replica, site.voter))
    site.roll_back()
    site.world.run_for(0.5)
    name = site.write()
    site.world.run_for(0.5)
    assert (outcome_of(site), name in site.acknowledged()) == (AUTOMATIC, False)


@pytest.mark.parametrize(("has_runs", "outcome"), [(False, AUTOMATIC), (True, BY_COMMAND)])
def test_a_replica_that_returns_later_takes_over_only_if_no_run_has_begun(has_runs, outcome):
    site = Site(2)
    if has_runs:
        put(site.world, "own", "45 * * * * *", tags={"role": "voter"})
    site.world.deletable.add("tick")
    ask(site.world, commands.DeleteJob("tick"))
    site.world.run_for(3)
    site.take_snapshot()
    put(site.world, "tick", "*/5 * * * * *", tags={"role": "other"})
    site.world.run_for(3)
    site.world.hosts[1].crash()
    site.roll_back()
    site.world.run_for(45)
    site.repair()
    site.world.run_for(10)
    assert (BY_COMMAND if site.keepers() else AUTOMATIC, site.statuses()[-1] == TAKEN_OVER) == (outcome, not has_runs)


def test_a_replica_keeps_its_data_although_the_voter_has_compacted_its_log(monkeypatch):
    monkeypatch.setattr(log, "KEPT_ENTRIES", 4)
    site = with_newer_data()
    replica = site.world.hosts[1]
    replica.crash()
    site.roll_back()
    for _ in range(20):
        site.world.run_for(1)
        site.write()
    assert site.voter.agent.ledger._raft.log.base_index > replica.disk.load().log[-1].index
    assert outcome_of(site) == BY_COMMAND


def test_a_replica_refers_to_another_one_that_has_even_newer_data():
    site = with_newer_data(replicas=("server", "laptop"))
    _, server, laptop = site.world.hosts
    laptop.crash()
    site.write()
    site.world.run_for(3)
    site.roll_back()
    site.repair()
    site.world.run_for(20)
    assert [host.agent.keeper.newer_replica for host in (server, laptop)] == ["", server.name]
    assert f'"meshcron recover" on {server.name}' in laptop.agent.refused


def test_the_command_works_while_the_voter_is_off():
    site = with_newer_data(replicas=("laptop",), workers=1)
    site.roll_back()
    site.world.run_for(10)
    site.voter.crash()
    site.keepers()[0].give(DataChosen("recover"))
    site.world.run_for(20)
    assert site.statuses()[-1] == TAKEN_OVER
    site.repair()
    site.world.run_for(20)
    check_outcome(site)


@pytest.mark.parametrize(("is_replica_on", "wait_us"), [(True, SECOND_US), (False, HEARING_US)])
def test_after_a_power_cut_a_write_waits_only_briefly(is_replica_on, wait_us):
    site = Site(3)
    world = site.world
    if not is_replica_on:
        world.hosts[1].crash()
    site.voter.crash()
    site.voter.start()
    began_us = world.now_us
    led(world)
    name = site.write()
    assert world.run_until(lambda: name in site.acknowledged(), 10)
    assert world.now_us - began_us <= wait_us + SECOND_US // 2
    assert (site.statuses(), world.alarms["rolled_back"]) == ([], 0)


@pytest.mark.parametrize(
    ("rule", "breaks"),
    [
        (
            (Successor, "on_write_proposed", "self.forget(turn)", "pass"),
            "49: the acknowledged writes ['write2'] are lost",
        ),
        (
            (Keeper, "keep", "if row != self._newer.kept:", "if not self._start_over('', turn):"),
            "49: ['write1'] were given up",
        ),
    ],
    ids=["a write ends the succession", "a replica keeps its data"],
)
def test_the_check_fails_without_a_rule(monkeypatch, rule, breaks):
    mutate(monkeypatch, *rule)
    assert failure_message(test_a_write_after_the_rollback_prevents_the_takeover) == breaks
