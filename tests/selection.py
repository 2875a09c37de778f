"""Selects parts of the tests for `scripts/test` and CI. `conftest.py` loads this plugin."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

_LINES = Path(__file__).with_name("main_features.txt").read_text(encoding="utf-8").splitlines()

MAIN_FEATURES = tuple(line for line in _LINES if line.startswith("tests/"))
"""The files and functions outside `tests/unit` that belong to the default selection."""


def in_ci(cases, *chosen):
    """The cases for `parametrize`. All but the chosen ones have the marker `nightly`."""
    cases = list(cases)
    assert all(case in cases for case in chosen)
    return [case if case in chosen else pytest.param(case, marks=pytest.mark.nightly) for case in cases]


def pytest_addoption(parser):
    parser.addoption(
        "--unit-tests",
        choices=("cheap", "expensive"),
        help="run only these of the unit tests; the expensive ones have that marker, or use Hypothesis",
    )


def is_unit_test(item):
    return item.nodeid.startswith("tests/unit/")


def cost(item):
    return "expensive" if item.get_closest_marker("expensive") or is_hypothesis_test(item.obj) else "cheap"


def is_selected(item, config):
    wanted_cost = config.getoption("--unit-tests")
    return wanted_cost is None or not is_unit_test(item) or cost(item) == wanted_cost


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    left_out = {item for item in items if not is_selected(item, config)}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
