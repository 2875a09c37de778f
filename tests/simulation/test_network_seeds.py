"""Runs a few network seeds, and shows that one of them fails without each rule for partly connected networks."""

from __future__ import annotations

import re
from functools import partial

import pytest

from meshcron.core.leader.member_changes import MemberChanges
from meshcron.core.leader.reach import Reach
from tests.selection import in_ci
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.network_seeds import run_network_seed
from tests.simulation.replay import replayed

pytestmark = pytest.mark.slow


def calm(seed):
    """The part of a seed before its faults. A change to the agents' messages changes the faults, but no firewall."""
    return partial(run_network_seed, seed, with_faults=False)


MUTATIONS = (
    Mutation(
        "a voter that reaches more takes over",
        MemberChanges,
        "_better_leader",
        "self._reach.better_voters(now_us)",
        "()",
        calm(1),
        "^the leader misses machines",
    ),
    Mutation("a transfer waits for 10 s", Reach, "better_voters", ">= wait_us", ">= 0", calm(5), "after a brief cut"),
    Mutation(
        "no member is traded for others",
        Reach,
        "_gained",
        " and self.is_as_good(voter, now_us)",
        "",
        calm(3),
        "^the term changes",
    ),
    Mutation(
        "an offline member is not given up",
        Reach,
        "is_as_good",
        "not has_missed and ",
        "",
        calm(3),
        "because a machine was offline",
    ),
    Mutation(
        "a member that all miss is no gain",
        Reach,
        "_gained",
        "missed - _missed_by(beat)",
        "missed",
        calm(5),
        "because a machine was offline",
    ),
    Mutation(
        "priority loses no member",
        MemberChanges,
        "_better_leader",
        " if self._reach.is_as_good(node_id, now_us)",
        "",
        calm(2),
        "^the term changes",
    ),
    Mutation(
        "a closed leader yields",
        MemberChanges,
        "_better_leader",
        "self._reach.open_voters(now_us)",
        "()",
        calm(20),
        "^a closed leader does not yield",
    ),
    Mutation(
        "priority counts before open ports",
        MemberChanges,
        "_better_leader",
        " if priorities[node_id] == own_priority",
        "",
        calm(35),
        "^the term changes",
    ),
    Mutation(
        "a closed machine gains no vote",
        MemberChanges,
        "_health",
        "member.node_id in closed",
        "False",
        calm(5),
        "is closed, but gains a vote",
    ),
    Mutation(
        "a closed voter keeps its vote",
        MemberChanges,
        "_possible_voters",
        "in barred",
        "in barred | self._ring.indirect",
        calm(5),
        "^a voter loses its vote",
    ),
)


SEEDS = ((2, "embedded"), (1, "etcd"), (6, "embedded"), (24, "etcd"), (195, "etcd"))


@pytest.mark.parametrize("case", in_ci(SEEDS, *SEEDS[:2]), ids=str)
def test_the_leader_reaches_every_machine_despite_firewalls_and_faults(case):
    seed, ledger = case
    with replayed(seed, f"scripts/seeds --networks --ledger {ledger} 1 {seed}"):
        run_network_seed(seed, on_etcd=ledger == "etcd")


@pytest.mark.parametrize("seed", sorted({one.scenario.args[0] for one in MUTATIONS}))
def test_the_seeds_of_the_mutations_pass_with_every_rule(seed):
    with replayed(seed, f"scripts/seeds --networks 1 {seed}"):
        calm(seed)()


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_removing_a_rule_fails_a_network_seed(mutation, monkeypatch):
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
