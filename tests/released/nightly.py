"""Splits the cases of a test between CI and the nightly run."""

from __future__ import annotations

from collections.abc import Iterable

import pytest


def in_ci(cases: Iterable[object], *chosen: object) -> list[object]:
    """The cases for `parametrize`. All but the chosen ones have the marker `nightly`."""
    cases = list(cases)
    assert all(case in cases for case in chosen)
    return [case if case in chosen else pytest.param(case, marks=pytest.mark.nightly) for case in cases]
