"""Divides the unit tests between `scripts/test` and `scripts/test --rest`. `conftest.py` loads this plugin."""

from __future__ import annotations

import pytest
from hypothesis import is_hypothesis_test


def pytest_addoption(parser):
    parser.addoption(
        "--unit-tests",
        choices=("cheap", "expensive"),
        help="run only these of the unit tests; the expensive ones have that marker, or use Hypothesis",
    )


def cost(item):
    return "expensive" if item.get_closest_marker("expensive") or is_hypothesis_test(item.obj) else "cheap"


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    wanted = config.getoption("--unit-tests")
    if wanted is None:
        return
    left_out = {item for item in items if item.nodeid.startswith("tests/unit/") and cost(item) != wanted}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
