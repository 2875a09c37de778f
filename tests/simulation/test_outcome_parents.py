"""Tests that the outcome check notices a child that starts too early or never, and a run that does not move."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulation.outcomes.seeds import violations
from tests.simulation.outcomes.story import parse

pytestmark = pytest.mark.slow

STORIES = Path(__file__).parent / "outcomes" / "stories"

SCHEDULING = "meshcron.core.leader.scheduling"


@pytest.mark.parametrize(
    ("story", "rule_of_the_product", "violation"),
    [
        ("awaited-parent-is-removed", "meshcron.core.catalog.jobs.note_removed_parents", "never"),
        ("repeat-of-one-parent-and-later-both", f"{SCHEDULING}.pairing.Pairing._is_being_replaced", "outdated"),
        ("one-of-two-chosen-machines-is-paused", f"{SCHEDULING}.hand_backs.HandBacks._runs_anywhere", "dropped"),
    ],
)
def test_a_story_fails_without_its_rule(monkeypatch, story, rule_of_the_product, violation):
    monkeypatch.setattr(rule_of_the_product, lambda *_: False)
    assert violation in {found.rule for found in violations(parse((STORIES / f"{story}.txt").read_text()))}
