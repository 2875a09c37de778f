"""`missed_in_history` finds the run that a job has missed, in the records that the real catalog writes."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY
from meshcron.migrations.health import missed_in_history
from meshcron.service.service import Service
from tests.unit.api.api_fake import FakeCluster
from tests.unit.core.classroom import ROOM, classroom
from tests.unit.core.disk import second


class Reader(FakeCluster):
    """A fake cluster whose tables come from a real catalog (`Book`) with one job."""

    def __init__(self, machines=2, **fields):
        super().__init__()
        self.book = book = classroom(machines)
        book.put(**{"start_deadline_us": 60 * SECOND_US, "catch_up": "skip", **fields})
        self._service = Service(
            propose=self.propose,
            catalog=book.state,
            tables=self,
            cluster=self,
            schedules=self,
            read_output=self.read_output,
            containers=self.containers,
        )

    def history(self, **query):
        self.rows = sorted(self.book.disk.executions(), key=lambda one: one.index)
        return super().history(**query)

    def run(self, tick, kind="ended", **how):
        """Launch a tick, and end it on its online machines."""
        for one in self.book.launch(tick, **how).opened:
            self.book.end(one, kind, at=tick + 1)

    def missed(self):
        """Return the second at which the missed run was due and its machines, or None."""
        found = missed_in_history(self._service, self.book.state.named("job"))
        return found and ((found.due_us - second(0)) // SECOND_US, found.agents)


@pytest.mark.parametrize("kind", ["ended", "failed", "killed"])
def test_a_job_reports_its_missed_run_until_a_later_run_ends(kind):
    """A job has missed a run. It keeps showing that after a later tick is skipped by a pause, and while a later run is
    in progress. Only the end of that run clears it."""
    reader = Reader()
    reader.run(1)
    assert reader.missed() is None
    reader.run(2, targets=(), down=(2,))
    assert reader.missed() == (2, ("agent2",))
    reader.run(3, targets=(), reason="paused")
    (later,) = reader.book.launch(4).opened
    assert reader.missed() == (2, ("agent2",))
    reader.book.end(later, kind)
    assert reader.missed() is None


def test_a_success_on_other_machines_does_not_hide_a_missed_run():
    """The missed run stays while later runs wait for the offline machine. It is cleared when a run no longer includes
    that machine."""
    reader = Reader()
    reader.run(1, down=(2,))
    assert reader.missed() == (1, ("agent2",))
    reader.book.put(cursor=1)
    reader.run(2, down=(2,))
    reader.run(3, down=(2,))
    assert reader.missed() == (1, ("agent2",))
    reader.run(4)
    assert reader.missed() is None


@pytest.mark.expensive
def test_a_missed_run_is_found_behind_the_later_runs_of_a_whole_room():
    """A machine misses a run, and is then paused. The other 29 go on, until the history is as long as by default."""
    reader, others = Reader(ROOM), tuple(range(1, ROOM))
    reader.run(1, targets=others, down=(ROOM,))
    for tick in range(2, 101):
        *rest, paused = reader.book.launch(tick, targets=(*others, ROOM)).opened
        items = [item for one in rest for item in reader.book.result(one, at=tick).items]
        items += reader.book.result(paused, "skipped", at=tick, reason="paused").items
        reader.book.apply(entries.Results(second(tick), tuple(items)))
    assert reader.missed() == (1, ("agent30",))
    reader.run(101, targets=(*others, ROOM))
    assert reader.missed() is None


def test_consecutive_missed_runs_are_reported_with_the_time_of_the_last_one():
    reader = Reader()
    reason = "missed: nobody could run it in time"
    reader.book.apply(
        entries.Skip(
            uid=reader.book.uid(),
            revision=reader.book.state.named("job").revision,
            epoch=0,
            from_wall_us=second(1),
            to_wall_us=second(9),
            count=9,
            reason=reason,
            next_wall_us=second(10),
        )
    )
    assert reader.missed() == (9, ())


@pytest.mark.parametrize("targets", [(2,), (1, 2)])
@pytest.mark.parametrize(("at", "expected"), [(50, None), (62, (1, ("agent2",)))])
def test_an_execution_that_never_started_counts_as_missed_only_after_its_start_deadline(targets, at, expected):
    """An execution did not start because its agent was offline. Until the start deadline, it can still be caught up, so
    it does not count as missed yet."""
    reader = Reader(catch_up="latest")
    *_, order = reader.book.launch(1, targets=targets).opened
    reader.book.end(order, "skipped", at=at, reason=AGENT_WAS_AWAY)
    assert reader.missed() == expected


def test_a_lost_execution_counts_as_missed_once_its_agent_reports_that_it_never_started():
    """An execution is recorded as `lost`, which is a failure. Later its agent reports that it never started, so it
    becomes `skipped`. It must then count as missed, or the job would look healthy."""
    reader = Reader()
    (order,) = reader.book.launch(1, targets=(2,)).opened
    reader.book.end(order, "lost", reason="its agent is gone")
    assert reader.missed() is None
    reader.book.end(order, "skipped", reason=AGENT_WAS_AWAY)
    assert reader.missed() == (1, ("agent2",))
