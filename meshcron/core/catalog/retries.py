"""Decides whether another attempt follows an execution, and when. leader/scheduling/owed_runs.py starts it."""

from __future__ import annotations

import json

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.model import SECOND_US, Execution, Job, Status
from meshcron.formats.rows import PendingRow

RERUNS_MAX = 10
"""How often `on_lost: rerun` may run one tick again. A job that kills its agent must not do so for ever."""

RETRY_DELAY_MAX_US = 30 * 86_400 * SECOND_US
"""The longest time that a retry waits: nobody waits for more than a month."""


class Retries:
    """Stores each further attempt as an owed run."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold

    def decide(self, state: JobState, final: Execution, cluster_us: int) -> bool:
        """Whether another attempt follows: after a failure within `retries`, after a loss with `on_lost: rerun`."""
        job = state.job
        failed = final.status in {Status.FAILED, Status.TIMEOUT} and final.attempt <= job.retries
        rerun = final.status is Status.LOST and job.on_lost == "rerun" and final.attempt <= RERUNS_MAX
        if job.disabled or final.stop == "kill" or not (failed or rerun):
            return False
        delay_us = _retry_delay_us(job, final.attempt) if failed else 0
        attempt = final.attempt + 1
        self._fold.owe(
            PendingRow(
                f"retry|{final.id}",
                final.uid,
                "retry",
                final.run_id,
                attempt,
                "retry",
                final.scheduled_wall_us,
                cluster_us + delay_us,
                final.node_id,
                json.dumps(final.env) if final.env else "",
            )
        )
        return True


def _retry_delay_us(job: Job, attempt: int) -> int:
    """How long the next attempt waits, never longer than RETRY_DELAY_MAX_US, whatever the backoff comes to."""
    try:
        return int(min(RETRY_DELAY_MAX_US, job.retry_delay_us * job.retry_backoff ** (attempt - 1)))
    except OverflowError:
        return RETRY_DELAY_MAX_US if job.retry_delay_us else 0
