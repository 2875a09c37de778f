"""Without the rule that `when_idle` starts once, invariant 37 fails."""

from __future__ import annotations

import re

import pytest

from meshcron.core.effects import RunWhenIdle
from meshcron.core.runner.when_idle import WhenIdle
from meshcron.domain.constants import SECOND_US
from tests.simulation.combinations import STEP_S
from tests.simulation.condition_scenes import start
from tests.simulation.idle_machines import IDLE_AFTER_US, IdleMachines
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.wake_scenes import OFFICE, Lan, short_times


def watch(world, checker, seconds):
    for _ in range(round(seconds / STEP_S)):
        world.run_for(STEP_S)
        checker.look()


def a_woken_machine_runs_a_job_and_stays_on():
    with short_times():
        lan = Lan(idle_after=IDLE_AFTER_US // SECOND_US, nas=OFFICE)
        world, [nas], wake = lan.world, lan.workers, lan.world.tap
        idle = IdleMachines(world, reshaped=())

        def tap(host, effect):
            if isinstance(effect, RunWhenIdle):
                idle.ran(host)
            return wake(host, effect)

        world.tap, world.lasts_us, idle.woken = tap, 4 * SECOND_US, {nas}
        lan.power_off(nas)
        start(world, tags={"role": "nas"}, wake=True)
        watch(world, idle, 20)


MUTATIONS = (
    Mutation(
        "a machine remembers that when_idle has run",
        WhenIdle,
        "on_idle_message",
        "self.state = IdleState(self.state.after_us, message.woken_us)",
        "pass",
        a_woken_machine_runs_a_job_and_stays_on,
        "^37: .* twice",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_removing_the_rule_for_when_idle_violates_an_invariant(mutation, monkeypatch):
    mutation.scenario()  # passes with the rule
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
