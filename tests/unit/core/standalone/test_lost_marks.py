"""A standalone job leaves a machine that no longer knows how far it has run the job."""

from __future__ import annotations

from meshcron.formats.messages import LocalReports, Standing
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab

SCHEDULE = "*/10 * * * * *"


def test_the_leader_does_not_repeat_the_ticks_that_the_machine_may_have_run():
    """The runs of seconds 10 to 30 were never reported, and the machine has lost its mark and its reports."""
    lab = Lab().start()
    lab.put(schedule=SCHEDULE, standalone=True, catch_up="all", concurrency="allow")
    lab.advance(1)
    lab.loses = lambda message: isinstance(message, LocalReports | Standing)
    lab.advance_to(5)
    lab.put(schedule=SCHEDULE, catch_up="all", concurrency="allow")
    lab.advance_to(35)
    assert len(lab.launches) == 3
    lab.end_all()
    lab.launches.clear()
    lab.disk.tables["standalone"].clear()
    lab.loses = lambda message: False
    lab.crash().advance_to(45)
    assert [one.scheduled_wall_us for one in lab.executions() if one.id in lab.launches] == [second(40)]
