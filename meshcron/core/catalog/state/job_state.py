"""The state of one job, and the database rows that store it."""

from __future__ import annotations

import msgspec

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.tick_rules import Decided, with_range
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.formats.rows import JobRow, JobStateRow


class JobState(msgspec.Struct):
    """A job's definition, together with its position in its schedule, its counters and its unfinished executions.

    Scheduled times up to `cursor_wall_us` have been processed. `next_wall_us` is the next one, or 0 if there is none.
    """

    job: Job
    uid: int
    revision: int
    created_wall_us: int
    epoch: int
    cursor_wall_us: int
    next_wall_us: int
    success_count: int = 0
    error_count: int = 0
    last_success_wall_us: int = 0
    last_error_wall_us: int = 0
    last_status: str = ""
    recorded: int = 0
    open_ids: set[str] = set()
    decided: Decided = Decided()

    @property
    def may_be_expedited(self) -> bool:
        """Whether the next tick is less than a second after the cursor, as an expedited one is (moved_ticks.py)."""
        return 0 < self.next_wall_us - self.cursor_wall_us < SECOND_US

    def decided_after(self, cursor_wall_us: int, since_wall_us: int) -> Decided:
        """Return `decided` for a jump of the cursor: the newest range ends, and another starts at `since_wall_us`.

        A monitor starts nothing, so it only remembers where its cursor was.
        """
        first, last = self.decided.since_wall_us, self.cursor_wall_us
        if self.job.is_monitor:
            first = last
        elif first is None:
            first = min(self.created_wall_us, last)
        ranges = with_range(self.decided.ranges, (first, last), cursor_wall_us)
        return Decided(ranges, since_wall_us, self.decided.existed_cluster_us)

    def state_row(self) -> JobStateRow:
        """Return the database row with the job's schedule position and counters."""
        return JobStateRow(
            self.uid,
            self.epoch,
            self.cursor_wall_us,
            self.next_wall_us,
            self.success_count,
            self.error_count,
            self.last_success_wall_us,
            self.last_error_wall_us,
            self.last_status,
            self.recorded,
        )


def job_row(state: JobState, *, current: bool = True, hidden: bool = False) -> JobRow:
    """Return the database row with a job's definition at its current revision."""
    definition = json_text(state.job)
    return JobRow(state.uid, state.revision, state.job.name, definition, current, hidden, state.created_wall_us)
