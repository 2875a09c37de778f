"""Decides whether and when a finished execution is retried. leader/scheduling/owed_runs.py launches the retry."""

from __future__ import annotations

import json

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.model import SECOND_US, Execution, Job, Status
from meshcron.formats.rows import PendingRow

RERUNS_MAX = 10
"""The maximum number of reruns of one tick with `on_lost: rerun`, so that a job that kills its agent does not loop."""

RETRY_DELAY_MAX_US = 30 * 86_400 * SECOND_US
"""The maximum delay before a retry: 30 days."""


class Retries:
    """Creates a pending run for each retry of an execution."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold

    def decide(self, state: JobState, final: Execution, cluster_us: int) -> bool:
        """Schedule a retry if one is due, and return whether it is: after a failure within `retries`, or with `on_lost:
        rerun`."""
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
    """Return the backoff delay before the attempt after `attempt`, capped at RETRY_DELAY_MAX_US."""
    try:
        return int(min(RETRY_DELAY_MAX_US, job.retry_delay_us * job.retry_backoff ** (attempt - 1)))
    except OverflowError:
        return RETRY_DELAY_MAX_US if job.retry_delay_us else 0
