"""The limits on the reports that a machine keeps of its standalone jobs."""

from __future__ import annotations

import pytest

from meshcron.core.standalone.backlog import Backlog
from meshcron.core.standalone.definitions import KEPT_MAX
from meshcron.core.standalone.holds import Hold, Mark
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.formats.messages import Report


def test_the_reports_of_a_job_that_has_left_the_machine_are_limited_too():
    backlog, hold = Backlog([]), Hold(Mark(uid=7, cluster="c", node_id="n", grant=7))
    turn = Turn(Instant(0, 0))
    for tick in range(1, KEPT_MAX + 3):
        backlog.add(hold, Report(kind="ended", tick_wall_us=tick), turn)
    assert [one.tick_wall_us for one in backlog.reports[7]] == list(range(3, KEPT_MAX + 3))
    assert backlog.reports[7][0].merged == (1, 2)


def filled(*reports: tuple[int, Report]) -> dict[int, list[tuple[int, tuple[int, int] | None]]]:
    """Add (uid, report) pairs to a backlog. Return the tick and the merged times of the reports that it keeps."""
    backlog, turn = Backlog([]), Turn(Instant(0, 0))
    holds = {uid: Hold(Mark(uid=uid, cluster="c", node_id="n", grant=uid)) for uid, _ in reports}
    for uid, report in reports:
        backlog.add(holds[uid], report, turn)
    return {uid: [(one.tick_wall_us, one.merged) for one in some] for uid, some in backlog.reports.items()}


def test_a_full_backlog_merges_the_reports_of_the_job_that_has_the_most(monkeypatch: pytest.MonkeyPatch):
    """A frequent job must not displace the results of a rare one."""
    monkeypatch.setattr("meshcron.core.standalone.backlog.REPORTS_MAX", 6)
    ticks = [(1, 1), (2, 2), (2, 3), (2, 4), (2, 5), (1, 6), (1, 7)]
    assert filled(*((uid, Report(kind="ended", tick_wall_us=tick)) for uid, tick in ticks)) == {
        1: [(1, None), (6, None), (7, None)],
        2: [(3, (2, 2)), (4, None), (5, None)],
    }


def test_a_full_backlog_keeps_the_reports_that_counts_cannot_replace(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("meshcron.core.standalone.backlog.REPORTS_MAX", 2)
    received, ended = Report(kind="received"), Report(kind="ended", tick_wall_us=5)
    assert filled((1, received), (1, ended), (2, ended)) == {1: [(0, None), (5, None)], 2: [(5, None)]}
