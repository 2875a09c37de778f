"""The limit on the reports that a machine keeps of one standalone job."""

from __future__ import annotations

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
