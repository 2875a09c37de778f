"""Measures work as a number of function calls, which does not depend on the speed of the machine."""

from __future__ import annotations

import cProfile
from collections.abc import Callable

BUDGETS = {
    "a run in the core": 1413,
    "a queued run in the core, each second": 3,
    "a GET of a job": 377,
    "a POST of a job": 1914,
    "a listed job": 78,
    "a job of a first list": 82,
    "a job of a repeated list": 37,
    "a queued run of a listed job": 25,
}
"""The most calls that each of these may cost. A commit that raises a budget says why (tests/README.md#budgets)."""


def calls_in(profile: cProfile.Profile) -> int:
    return sum(one.callcount for one in profile.getstats())


def calls_of(act: Callable[[], object]) -> int:
    with cProfile.Profile() as profile:
        act()
    return calls_in(profile)


def assert_within_budget(name: str, calls: float) -> None:
    print(f"{name}: {calls:.1f} calls")
    assert calls <= BUDGETS[name], f"{name} costs {calls:.1f} calls, and its budget is {BUDGETS[name]}"
