"""Each rule against double starts of standalone jobs is removed, and a check in local_starts.py must fail."""

from __future__ import annotations

import re

import pytest

from meshcron.core.catalog.standalone.holders import Holders
from meshcron.core.standalone.scheduler import LocalScheduler
from meshcron.core.tick_rules import REPEAT_US
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.scenes import at_end, formed_cluster, put


def holding(lasts_us=1000, **options):
    """A cluster whose worker holds a job that is due every second."""
    world = formed_cluster(1, 1)
    world.lasts_us = lasts_us
    worker = world.add({"role": "worker"}, can_vote=False)
    worker.start()
    world.run_for(3)
    put(world, "job", standalone=True, tags={"role": "worker"}, **options)
    world.run_for(10)
    return world, worker


def the_agent_restarts_after_a_start():
    world, worker = holding(concurrency="allow", catch_up="all")
    world.split([worker])
    world.run_for(2)
    world.lasts_us = 5 * SECOND_US
    world.run_for(3)
    worker.crash()
    worker.start()
    at_end(world)


def the_clock_steps_back():
    world, worker = holding()
    worker.turn_clock(-5 * SECOND_US)
    at_end(world)


def the_job_moves_from_a_machine_that_is_ahead(*, standalone=True):
    """The schedulers have run for a while, so the rules for a clock that has just jumped do not apply."""
    world, worker = holding(disabled=True)
    put(world, "yearly", "@yearly", standalone=True)
    world.run_for(REPEAT_US / SECOND_US)
    put(world, "job", standalone=True, tags={"role": "worker"})
    worker.turn_clock(4 * SECOND_US)
    world.run_for(3)
    put(world, "job", standalone=standalone, tags={"role": "web"})
    at_end(world)


def the_job_returns_to_the_leader():
    the_job_moves_from_a_machine_that_is_ahead(standalone=False)


def a_manual_run_meets_a_long_one():
    world, _ = holding(5 * SECOND_US // 2, concurrency="forbid")
    for _ in range(9):
        world.ask(commands.RunJob("job"))
        world.run_for(0.35)
    at_end(world)


MUTATIONS = (
    Mutation(
        "a machine applies forbid to its own starts",
        LocalScheduler,
        "_decide",
        "elif not is_busy:",
        "elif True:",
        a_manual_run_meets_a_long_one,
        "^16: ",
    ),
    Mutation(
        "the mark is written with the start",
        LocalScheduler,
        "_start",
        "hold.save(turn)",
        "pass",
        the_agent_restarts_after_a_start,
        "^34: .* twice",
    ),
    Mutation(
        "a machine remembers its ticks when the clock steps back",
        LocalScheduler,
        "_step_back",
        "hold.state.next_wall_us = self.rules.tick_after_step(hold.state, wall_us)",
        "hold.state.cursor_wall_us, hold.state.next_wall_us = wall_us, self.rules.next_tick(hold.state, wall_us)",
        the_clock_steps_back,
        "^34: .* twice",
    ),
    Mutation(
        "a new holder begins after the last tick of the old one",
        Holders,
        "release",
        "max(other.since_wall_us, until_wall_us)",
        "other.since_wall_us",
        the_job_moves_from_a_machine_that_is_ahead,
        "^34: .* and on ",
    ),
    Mutation(
        "the leader continues after the last tick of a holder",
        Holders,
        "release",
        "job.cursor_wall_us = until_wall_us",
        "pass",
        the_job_returns_to_the_leader,
        "^34: .* and on ",
    ),
)


@pytest.mark.parametrize("scenario", dict.fromkeys(one.scenario for one in MUTATIONS), ids=lambda one: one.__name__)
def test_each_mutation_scenario_passes_on_unchanged_code(scenario):
    scenario()


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_removing_a_standalone_rule_fails_its_scenario(mutation, monkeypatch):
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
