"""Selects parts of the quick tests for `scripts/test` and for `.ci/run`. `conftest.py` loads this plugin."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

_LINES = Path(__file__).with_name("main_features.txt").read_text(encoding="utf-8").splitlines()

MAIN_FEATURES = tuple(line for line in _LINES if line.startswith("tests/"))
"""The files and functions outside `tests/unit` that belong to the default selection."""

SYSTEM_DIRECTORIES = ("tests/integration/", "tests/released/", "tests/unit/runtime/")
"""The tests of real agents and of the runtime, which rely most on third-party packages and on the standard library."""


def pytest_addoption(parser):
    parser.addoption(
        "--unit-tests",
        choices=("cheap", "expensive"),
        help="run only these of the unit tests; the expensive ones have that marker, or use Hypothesis",
    )
    parser.addoption(
        "--newest-lane",
        action="store_true",
        help="run only the tests that .ci/run repeats on the newest Python with the newest packages",
    )


def is_unit_test(item):
    return item.nodeid.startswith("tests/unit/")


def cost(item):
    return "expensive" if item.get_closest_marker("expensive") or is_hypothesis_test(item.obj) else "cheap"


def is_in_default_selection(item):
    if is_unit_test(item):
        return cost(item) == "cheap"
    return item.nodeid.startswith(MAIN_FEATURES)


def is_in_newest_lane(item):
    """Only that lane has unpinned packages, so it repeats the tests that a new version of a package may break."""
    return is_in_default_selection(item) or item.nodeid.startswith(SYSTEM_DIRECTORIES) or is_hypothesis_test(item.obj)


def is_selected(item, config):
    if config.getoption("--newest-lane") and not is_in_newest_lane(item):
        return False
    wanted_cost = config.getoption("--unit-tests")
    return wanted_cost is None or not is_unit_test(item) or cost(item) == wanted_cost


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    left_out = {item for item in items if not is_selected(item, config)}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
