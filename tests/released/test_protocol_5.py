"""The samples of version 0.2.0 contain what protocol 5 added. `test_samples.py` opens and replays them."""

from __future__ import annotations

from meshcron.formats import entries
from meshcron.formats.pending import Progress, WaitingRun
from meshcron.formats.pending_rows import row_of, value_of
from tests.released.sample import decoded, pending_rows, sample_of, set_fields, steps_of

SAMPLE = sample_of("0.2.0", 5)


def test_the_sample_logs_cover_standalone_jobs_and_waiting_runs():
    """The compatibility tests replay logs that were saved from release 0.2.0. These logs must contain every kind of
    report about a standalone job, and use the newer fields of a waiting run."""
    # The rows of waiting runs must also be unchanged after decoding and encoding.
    steps = steps_of(SAMPLE)
    runs = [one for one in decoded(steps) if isinstance(one, entries.LocalRuns)]
    kinds = {report.kind for one in runs for item in one.items for report in item.reports}
    assert kinds == {"received", "position", "started", "ended", "skipped", "released"}

    rows = pending_rows(steps)
    values = [value_of(row) for row in rows]
    assert [row_of(value) for value in values] == rows
    waiting = "paused_us", "excused_us", "passed_us", "tried", "is_unneeded", "draining_us", "follows_container"
    progress = "targets", "lost", "missed_wall_us", "reported"
    added = {(WaitingRun, name) for name in waiting} | {(Progress, name) for name in progress}
    assert added - set_fields(values) == set()
