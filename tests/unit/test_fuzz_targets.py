"""The targets of the fuzzer keep working, although CI does not fuzz."""

from __future__ import annotations

import importlib

import pytest

from tests.fuzz.all_targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_a_target_accepts_its_seeds_and_its_modules_exist(name: str) -> None:
    """With seeds that the product refuses, the fuzzer would test little more than the refusal."""
    target = TARGETS[name]
    assert target.seeds
    assert [seed for seed in target.seeds if not target.check(seed)] == []
    for module in target.modules:
        importlib.import_module(f"meshcron.{module}")
