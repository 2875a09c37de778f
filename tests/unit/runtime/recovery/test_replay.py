"""A recovered log continues after all indexes that the lost entries can have had."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.runtime.recovery import marker
from meshcron.runtime.recovery.marker import Recovery
from meshcron.runtime.recovery.replay import skipping_rows
from tests.unit.core.disk import NODE
from tests.unit.core.lab import Lab


@pytest.fixture
def lab() -> Lab:
    """An agent whose log ends with a job that it has not applied."""
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.disk_answers = False
    lab.ask(commands.PutJob(Job(name="unapplied", schedule="@manually", command="true")))
    lab.write_unacknowledged()
    lab.disk_answers = True
    return lab


def rows(lab: Lab, data_dir: Path) -> tuple:
    return skipping_rows(data_dir, lab.disk.load(), NODE, lab.now().wall_us)


def start(lab: Lab, data_dir: Path) -> None:
    lab.start(generation=marker.opened_generation(data_dir, lab.disk.load(), NODE))
    lab.advance(10)


@pytest.mark.parametrize("why", ["alone", "salvaged", "adopted"])
@pytest.mark.parametrize(("age_seconds", "skipped"), [(0, 100_000), (3600, 3_700_000), (-(10**9), 100_000)])
def test_a_recovery_skips_the_log_indexes_that_lost_entries_may_have_used(
    lab: Lab, tmp_path: Path, why: str, age_seconds: int, skipped: int
) -> None:
    """After a recovery, new entries must not reuse the index of a lost entry, so they get higher indexes."""
    # Despite the gap, the log must still have a checksum that replicas can compare.
    last = max(lab.disk.log)
    marker.begin_recovery(tmp_path, Recovery(why))
    wall_us = lab.agent.state.clock.wall_us + age_seconds * SECOND_US
    lab.disk.write(skipping_rows(tmp_path, lab.disk.load(), NODE, wall_us))
    start(lab, tmp_path)
    assert min(lab.disk.log) == last + skipped + 1
    assert int(lab.run("unapplied").partition("-m")[2]) > last + skipped
    assert len(lab.launches) == 1
    assert lab.agent.digest.at(lab.agent.state.applied.index)


def test_a_recovery_that_is_interrupted_and_repeated_skips_log_indexes_only_once(lab: Lab, tmp_path: Path) -> None:
    """A recovery skips the log indexes that lost entries may have used. If it is repeated before this gap is stored, it
    computes the same gap. If it is repeated afterwards, it adds no second gap."""
    marker.begin_recovery(tmp_path, Recovery("alone"))
    first = rows(lab, tmp_path)
    assert first
    assert rows(lab, tmp_path) == first
    lab.disk.write(first)
    assert rows(lab, tmp_path) == ()


def test_log_indexes_are_skipped_only_while_a_recovery_is_in_progress(lab: Lab, tmp_path: Path) -> None:
    assert rows(lab, tmp_path) == ()
    marker.begin_recovery(tmp_path, Recovery("alone"))
    start(lab, tmp_path)
    assert rows(lab, tmp_path) == ()
