"""Tests that a disturbance leaves no lasting trace. See healing/."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.healing.check import failure_of, undisturbed, violations
from tests.simulation.healing.player import HEALED, HealingPlayer
from tests.simulation.healing.stories import ACTIONS, story_of
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.story import parse
from tests.simulation.replay import replayed

SEEDS = range(22)
"""The nightly workflow plays more."""

OVERRUN = """
machine m1 role=web
job a each=10
job b each=20
job r parents=a,b
23:59:00 slow a 80
"""


def broken_rules(story, record):
    return {one.partition(":")[0] for one in violations(story, record)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_disturbance_leaves_no_trace(seed):
    with replayed(seed, f"scripts/seeds --healing 1 {seed}"):
        failure = failure_of(seed)
        assert not failure, f"\n{failure}"


def test_the_stories_of_ci_have_each_disturbance_and_recover_and_upgrade_on_both_ledgers():
    steps = {(step.action, "etcd" in story.machines["m1"]) for story in map(story_of, SEEDS) for step in story.steps}
    assert {action for action, _ in steps} == {*ACTIONS, "enable", "upgrade"}
    assert steps >= {("recover", False), ("recover", True), ("upgrade", False), ("upgrade", True)}


@pytest.mark.slow
@pytest.mark.parametrize("text", [OVERRUN, f"{OVERRUN}00:01:45 upgrade m1"], ids=["one build", "upgraded afterwards"])
def test_one_slow_run_does_not_shift_the_rounds(text):
    story = parse(text)
    assert broken_rules(story, play(story, HealingPlayer)) == set()


@pytest.mark.slow
def test_the_check_notices_a_start_that_is_missing_in_the_last_periods():
    story = parse(OVERRUN)
    record = undisturbed(story)
    lost = next(one for one in record.processes if one.job == "r" and one.at > HEALED + 1)
    processes = [one for one in record.processes if one is not lost]
    assert broken_rules(story, replace(record, processes=processes)) == {"starts"}


@pytest.mark.slow
def test_the_check_notices_a_job_that_still_needs_attention():
    story = parse(OVERRUN)
    record = undisturbed(story)
    statuses = [replace(one, needs_attention=True) for one in record.statuses]
    assert broken_rules(story, replace(record, statuses=statuses)) == {"statuses"}


@pytest.mark.slow
def test_the_check_notices_a_child_that_starts_before_a_parent_has_succeeded():
    story = parse(OVERRUN)
    record = undisturbed(story)
    assert broken_rules(story, replace(record, processes=record.processes[1:])) == {"early"}
