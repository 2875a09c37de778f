"""Without each rule against a late start on a machine that has slept, invariant 41 or 42 fails."""

from __future__ import annotations

import re

import pytest

from meshcron.core.leader.losses import Losses
from meshcron.core.runner.runner import Runner
from meshcron.domain.constants import SECOND_US
from tests.simulation import test_sleeping_runs as scenarios
from tests.simulation.mutations import Mutation, failure_message, mutate

MUTATIONS = (
    Mutation(
        "an order is valid only while the leader waits",
        Losses,
        "valid_until_us",
        "until_us = self._clock.cluster_us(now) + self._valid_us",
        "return 1 << 61",
        lambda: scenarios.test_a_run_that_was_missed_during_a_sleep_waits_for_its_lock_before_it_catches_up(2),
        "^41: ",
    ),
    Mutation(
        "the validity is checked again at the spawn",
        Runner,
        "_start",
        "barrier, deadline_us)",
        "barrier)",
        scenarios.test_a_start_is_cancelled_if_the_machine_sleeps_before_the_spawn,
        "^41: ",
    ),
    Mutation(
        "an order that waits for a slot expires too",
        Losses,
        "valid_until_us",
        "until_us = self._clock.cluster_us(now) + self._valid_us",
        "return 1 << 61",
        lambda: scenarios.test_a_run_that_was_recorded_as_lost_does_not_start_when_a_slot_becomes_free("partition"),
        "^42: ",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_removing_a_rule_for_sleeping_machines_violates_an_invariant(mutation, monkeypatch):
    monkeypatch.setattr("meshcron.core.leader.placement.intents.START_WINDOW_US", 10 * SECOND_US)
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
