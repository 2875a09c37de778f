"""Splits long work so that it does not block the event loop, which also starts the jobs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from time import perf_counter

BUDGET_SECONDS = 0.001
"""How long one task may work before the event loop gets control. Starting a run takes several loop iterations."""


async def paced[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Iterates over `items`, and yields to the event loop whenever the time budget is used up.

        async for job in paced(jobs):
            check(job)

    The budget covers both producing the items and the body of the loop. Other tasks can run between any two items, so
    pass a copy of a collection that they may change.
    """
    deadline = perf_counter() + BUDGET_SECONDS
    for item in items:
        yield item
        if perf_counter() >= deadline:
            await asyncio.sleep(0)
            deadline = perf_counter() + BUDGET_SECONDS


def batches[Item](items: Iterable[Item]) -> Iterator[list[Item]]:
    """Groups the items of a lazy iterable into lists that each take one time budget to produce. No list is empty.

    Use it where each batch is processed as a whole, such as one write of a streamed response.
    """
    batch: list[Item] = []
    deadline = perf_counter() + BUDGET_SECONDS
    for item in items:
        batch.append(item)
        if perf_counter() >= deadline:
            yield batch
            batch, deadline = [], perf_counter() + BUDGET_SECONDS
    if batch:
        yield batch


class Turnstile:
    """Lets one waiting task continue in each loop iteration, so that the budgets of many tasks do not add up."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def wait(self) -> None:
        """Waits until the tasks that came earlier have continued."""
        async with self._lock:
            await asyncio.sleep(0)
