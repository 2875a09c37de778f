"""The time budget, on a clock that only the test advances."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator

import pytest

from meshcron import pacing
from meshcron.pacing import batches, paced


class Clock:
    """A clock on which the budget is 10."""

    def __init__(self) -> None:
        self.now = 0

    def spend(self, costs: Iterable[int]) -> Iterator[int]:
        """Yields each cost after that much time."""
        for cost in costs:
            self.now += cost
            yield cost


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(pacing, "perf_counter", lambda: clock.now)
    monkeypatch.setattr(pacing, "BUDGET_SECONDS", 10)
    return clock


CASES = [
    ([], []),
    ([1, 2, 3], [[1, 2, 3]]),
    ([5, 5], [[5, 5]]),
    ([4, 4, 4, 4, 50, 50, 1], [[4, 4, 4], [4, 50], [50], [1]]),
]


@pytest.mark.parametrize(("costs", "expected"), CASES)
@pytest.mark.parametrize("in_body", [False, True])
def test_paced(clock: Clock, costs: list[int], expected: list[list[int]], in_body: bool) -> None:
    """Other tasks run when the budget is used up, whether by the iterable or the body. Their time is not charged."""
    groups: list[list[int]] = [[]]

    async def other_task() -> None:
        while True:
            groups.append([])
            clock.now += 100
            await asyncio.sleep(0)

    async def work() -> None:
        other = asyncio.create_task(other_task())
        async for cost in paced(costs if in_body else clock.spend(costs)):
            clock.now += cost if in_body else 0
            groups[-1].append(cost)
        other.cancel()

    asyncio.run(work())
    assert [group for group in groups if group] == expected


@pytest.mark.parametrize(("costs", "expected"), CASES)
def test_batches(clock: Clock, costs: list[int], expected: list[list[int]]) -> None:
    """A batch ends when the budget is used up. The time between batches is not charged."""
    found = []
    for batch in batches(clock.spend(costs)):
        found.append(batch)
        clock.now += 100
    assert found == expected
