"""Measures work as a number of function calls, which does not depend on the speed of the machine."""

from __future__ import annotations

import cProfile
from collections.abc import Callable


def calls_of(act: Callable[[], object]) -> int:
    with cProfile.Profile() as profile:
        act()
    return sum(one.callcount for one in profile.getstats())
