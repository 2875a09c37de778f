"""The samples of version 0.8.0 contain what protocol 11 added, and the current build reads it."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.model import Instant
from meshcron.errors import WrongConfiguration
from meshcron.formats import entries
from meshcron.formats.ledger_messages import Origin
from meshcron.formats.pending import Join
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.runtime.crashes import Crashes
from meshcron.runtime.recovery import marker
from meshcron.runtime.reminders import watch
from meshcron.runtime.reminders.schedule import ReminderSchedule
from tests.released.sample import (
    BOOT_ID,
    LOW_DISK,
    decoded,
    logs_of,
    meta_rows_of,
    pending_rows,
    sample_of,
    set_fields,
    values_in,
)

SAMPLE = sample_of("0.8.0", 11)


@pytest.fixture(scope="module")
def neglected(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory / "neglected"


def test_the_boundary_of_a_moved_parent_keeps_its_encoding():
    steps = logs_of(SAMPLE)["kept_order"]
    assert (entries.JobPut, "boundaries") in set_fields(decoded(steps))
    rows = [row for row in pending_rows(steps) if row.kind == "join"]
    joins = [value_of(row) for row in rows]
    assert [row_of(one) for one in joins] == rows
    assert (Join, "boundary_wall_us") in set_fields(joins)


def test_the_origin_of_a_recovery_names_the_member_that_was_removed_last():
    rows = meta_rows_of(logs_of(SAMPLE)["recovery_after_removal"])
    [origin] = values_in(rows, "origin", Origin)
    assert ["last_removed", origin.node_id] in rows


def test_a_problem_that_release_0_8_0_has_sent_once_is_due_again_after_a_week(neglected):
    schedule = ReminderSchedule((neglected / watch.FILE).read_bytes())
    assert [schedule.observe([LOW_DISK], (), day * DAY_US) for day in (6, 7)] == [[], [LOW_DISK]]


def test_a_crash_loop_of_release_0_8_0_continues(neglected):
    crashes, now = Crashes(neglected, BOOT_ID), Instant(6 * HOUR_US, 6 * HOUR_US)
    crashes.record_start(now)
    assert "has crashed or was killed 6 times" in crashes.warning(now).message


def test_a_directory_that_release_0_8_0_has_retired_does_not_start(neglected):
    with pytest.raises(WrongConfiguration, match="To rejoin"):
        marker.refuse_retired(neglected)
