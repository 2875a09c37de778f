"""The result of a run, from attempts written as `NUMBER MACHINE STATUS`."""

from __future__ import annotations

from itertools import permutations

import pytest

from meshcron.domain.results import Attempt, decisive, worst


@pytest.mark.parametrize(
    ("attempts", "result"),
    [
        (["1 a failed", "2 a success"], "success"),
        (["1 a failed", "2 b success"], "success"),
        (["1 a failed", "1 b failed", "2 c success"], "failed"),
        (["1 a failed", "1 b timeout", "2 c success", "2 a success"], "success"),
        (["1 a failed", "1 b timeout", "2 a success"], "timeout"),
        (["1 a failed", "1 b success", "2 b success"], "failed"),  # b's success arrived after its rerun
        (["1 a failed", "1 b success", "2 b success", "2 c success"], "success"),
        (["1 a failed", "2 a skipped"], "failed"),
        (["1 a failed", "2 a running"], "running"),
        (["1 a killed", "1 b success"], "killed"),
        (["1 a skipped", "1 b success"], "success"),
        (["1 a skipped", "2 a success"], "success"),
        (["1 a skipped", "2 a success", "1 b failed"], "failed"),
        (["1 a skipped"], "skipped"),
    ],
)
def test_the_result_of_a_run_does_not_depend_on_the_order_of_its_attempts(attempts, result):
    parsed = [Attempt(int(number), machine, status) for number, machine, status in map(str.split, attempts)]
    assert {worst(one.status for one in decisive(order, lambda one: one)) for order in permutations(parsed)} == {result}
