"""What a leader converts when it finds the data of an old protocol."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.health import COUNTING, DERIVED
from meshcron.domain.commands import RenameJob
from meshcron.formats import entries
from meshcron.formats.pending import Join, Round
from meshcron.formats.pending_rows import row_of
from meshcron.formats.protocol import OLDEST
from meshcron.formats.rows import Drop, MetaRow
from tests.unit.core.catalog.health.overdue_lab import DEADLINE, MINUTELY, events, hang, status_of, with_receivers
from tests.unit.core.lab import Lab


def upgrade_from(lab, protocol, *rows):
    """Restart an agent as if that protocol had written its disk."""
    lab.disk.write((MetaRow("protocol", str(protocol)), *rows))
    return lab.crash()


def test_the_protocol_is_raised_before_a_due_run_is_decided():
    lab = Lab().start()
    lab.put("job", MINUTELY)
    lab.disk.write((MetaRow("protocol", "1"),))
    lab.disk_answers = False
    lab.crash(seconds_down=61)
    lab.sync(1)  # its vote
    kinds = [type(entry) for entry in lab.agent.ledger.waiting_entries()]
    assert (kinds, lab.agent.leading) == ([entries.Noop, entries.ProtocolVersion], False)
    lab.disk_answers = True
    lab.sync()
    lab.advance(5)
    assert (lab.agent.state.protocol, len(lab.running)) == (OLDEST, 1)


@pytest.mark.expensive
@pytest.mark.parametrize(("protocol", "status"), [(6, "running"), (7, "overdue")])
def test_a_run_that_is_open_in_data_before_protocol_7_makes_its_job_not_overdue(protocol, status):
    """One run never ends, and the job's other runs succeed at once. The next run that hangs counts in any case."""
    lab = with_receivers(Lab().start())
    lab.put("job", MINUTELY, **DEADLINE)
    lab.advance_to(61)
    [daemon] = lab.running

    def succeed(minutes, *kept):
        for minute in minutes:
            lab.advance_to(60 * minute + 1)
            lab.end(next(iter(lab.running - {daemon, *kept})))

    upgrade_from(lab, protocol)
    succeed(range(2, 18))
    lab.crash()
    succeed([18, 19])
    assert status_of(lab).status == status
    lab.advance_to(20 * 60 + 1)
    succeed([21, 22, 23], *lab.running)
    assert status_of(lab).status == "overdue"


@pytest.mark.expensive
def test_overdue_detection_starts_at_the_upgrade_from_protocol_5():
    lab = with_receivers(Lab().start())
    hang(lab)
    lab.advance_to(125)
    lab.boot_us += 3600 * 10**6
    upgrade_from(lab, 5, Drop("meta", (COUNTING, DERIVED)))
    lab.advance(85)
    assert "overdue" not in events(lab)
    lab.advance(160)
    assert events(lab).count("overdue") == 1


@pytest.mark.parametrize("is_renamed", [False, True])
def test_half_a_round_from_protocol_9_is_completed_once(is_renamed):
    lab = Lab().start()
    for name in ("dump", "sync"):
        lab.put(name, "@manually")
    lab.run("dump")
    lab.advance(1)
    lab.end_all()
    lab.put("report", "@manually", parent_jobs=("dump", "sync"))
    report = lab.agent.state.named("report")
    upgrade_from(lab, 9, row_of(Join(report.uid, ("dump",), Round(0, {}))))
    if is_renamed:
        lab.ask(RenameJob("dump", "export"))
    for _ in range(2):
        lab.run("sync")
        for _ in range(2):
            lab.advance(1)
            lab.end_all()
    assert lab.agent.state.named("report").success_count == 1
