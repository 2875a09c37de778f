"""tests/README.md is true: its faults have tests that carry their numbers, and the tests that it names exist."""

from __future__ import annotations

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
PAGE = (TESTS / "README.md").read_text()
FAULTS = [int(number) for number in re.findall(r"^\| (\d+) \|", PAGE, re.MULTILINE)]

PROMISED = frozenset({*range(1, 22), 22, 24, 25, 26, 28, *range(35, 41), 45, 48, 50})
"""Faults that real agents must survive in a test."""


def numbers(name: str) -> set[int]:
    """The faults that the name of a test tells."""
    if found := re.match(r"test_(\d+)_to_(\d+)_", name):
        return set(range(int(found[1]), int(found[2]) + 1))
    found = re.match(r"test_((?:\d+_)+)", name)
    return {int(one) for one in found[1].strip("_").split("_")} if found else set()


def told() -> set[int]:
    """The numbers that all tests carry."""
    files = [file for file in TESTS.rglob("test_*.py") if file != Path(__file__)]
    names = [
        name for file in files for name in re.findall(r"^ *(?:async )?def (test_\d\w*)", file.read_text(), re.MULTILINE)
    ]
    return {number for name in names for number in numbers(name)}


def test_each_fault_is_listed_once_in_order() -> None:
    """A number never changes its meaning."""
    assert [*range(1, 51)] == FAULTS


def test_promised_faults_have_a_test_and_tests_a_fault() -> None:
    """By the number in the name."""
    assert PROMISED - told() == set()
    assert told() - set(FAULTS) == set()


def test_each_named_test_exists() -> None:
    """By file and name."""
    named = re.findall(r"`([\w/]+\.py)::(\w+)`", PAGE)
    assert named
    assert [f"{file}::{name}" for file, name in named if f"def {name}(" not in (TESTS / file).read_text()] == []


def test_names_tell_numbers() -> None:
    """As they are written."""
    assert numbers("test_9_10_mute") == {9, 10}
    assert numbers("test_1_to_3_killed") == {1, 2, 3}
    assert numbers("test_mute") == set()
