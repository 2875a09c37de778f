"""The forecast of which child jobs start agrees with the catalog's decision."""

from __future__ import annotations

from types import SimpleNamespace
from typing import get_args

import pytest

from meshcron.core.catalog.children import _is_awaited_outcome
from meshcron.domain.children import can_start
from meshcron.domain.model import When


@pytest.mark.parametrize("when", get_args(When))
@pytest.mark.parametrize("after", ["success", "failure"])
def test_the_forecast_for_a_result_is_the_decision_of_the_catalog(when, after):
    decided = _is_awaited_outcome(SimpleNamespace(when=when), SimpleNamespace(is_failure=after == "failure"))
    assert can_start(when, after, disabled=False) == decided


@pytest.mark.parametrize("when", get_args(When))
def test_every_enabled_child_can_start_while_the_result_is_unknown_and_a_disabled_one_never(when):
    assert can_start(when, "any", disabled=False)
    assert not any(can_start(when, after, disabled=True) for after in ("success", "failure", "any"))
