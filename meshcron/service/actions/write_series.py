"""Reports errors correctly for a request that changes several jobs: most errors promise that nothing was stored."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from meshcron.domain.commands import JobResponse
from meshcron.domain.reasons import shortlist
from meshcron.errors import Conflict, InvalidRequest, MeshcronError, NoLeader, NotLeader, OutcomeUnknown, PartlyApplied

CONCURRENT_WRITES = 25
"""How many jobs of a long series share a commit. Each takes the event loop about half a millisecond."""

NAMES_SHOWN_MAX = 10
"""How many of the changed jobs an error message names."""


class WriteSeries:
    """The writes of one request."""

    def __init__(self) -> None:
        self._changed: list[str] = []

    async def write(self, *writes: Awaitable[JobResponse]) -> None:
        """Run the writes concurrently, and wait for all.

        Raises the first error if the request has changed nothing. Otherwise raises OutcomeUnknown if repeating the
        request can complete it, or else PartlyApplied. Both name the changed jobs.
        """
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        self._changed += [outcome.view.job.name for outcome in outcomes if isinstance(outcome, JobResponse)]
        errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
        if not errors:
            return
        for error in errors:
            if not isinstance(error, MeshcronError):
                raise error  # a bug promises nothing
        error = next((error for error in errors if isinstance(error, OutcomeUnknown)), errors[0])
        if not self._changed:
            raise error
        changed = f"this request has already changed {shortlist(self._changed, NAMES_SHOWN_MAX)}"
        if isinstance(error, OutcomeUnknown | NoLeader | NotLeader):
            raise OutcomeUnknown(f"the leader was lost, and {changed}, and possibly other jobs; try again")
        why = f"{error.field}: {error.why}" if isinstance(error, InvalidRequest | Conflict) else str(error)
        raise PartlyApplied(f"{why}, but {changed}", getattr(error, "hint", "") or "try again", self._changed)
