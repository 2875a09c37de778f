"""Reports the loss of the leader correctly for a request that consists of several writes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from meshcron.errors import NoLeader, NotLeader, OutcomeUnknown

Result = TypeVar("Result")

NOT_PROPOSED = (NoLeader, NotLeader)
"""The errors that promise a client that its request has changed nothing."""


class WriteSeries:
    """The writes of one request."""

    def __init__(self) -> None:
        self._may_have_written = False

    async def write(self, *writes: Awaitable[Result]) -> list[Result]:
        """Run the writes concurrently, wait for all, and return their results.

        Raises the first error. If that is the lack of a leader, and another write may have taken effect, raises
        OutcomeUnknown instead.
        """
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        self._may_have_written |= not all(isinstance(outcome, NOT_PROPOSED) for outcome in outcomes)
        results = []
        for outcome in outcomes:
            if isinstance(outcome, NOT_PROPOSED) and self._may_have_written:
                raise OutcomeUnknown("the leader was lost, and only some of the jobs may be stored; try again")
            if isinstance(outcome, BaseException):
                raise outcome
            results.append(outcome)
        return results
