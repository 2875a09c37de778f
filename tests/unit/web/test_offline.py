"""The pages do not present a tick that an offline machine missed as a run."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import AWAITS_AGENT, Status
from tests.unit.api.api_fake import NOW_US
from tests.unit.api.samples import run
from tests.unit.web.reading import last_cell, page

MISSED = [(Status.ARMED, AWAITS_AGENT), (Status.SKIPPED, "agent down: a later run makes up for it"), (Status.ARMED, "")]
"""A run that will catch up, a run that a later one replaces, and a run that was ordered before the machine failed."""


def miss(cluster, status, reason):
    """Advances the clock by an hour. The machine nas is offline, and has missed the tick of 20 seconds ago."""
    cluster.names["node-9"], cluster.failed = "nas", {"nas"}
    cluster.wall_us = NOW_US + HOUR_US + 2 * MINUTE_US
    times = {"scheduled_wall_us": cluster.wall_us - 20 * SECOND_US, "started_wall_us": 0, "finished_wall_us": 0}
    cluster.add_execution("backup", status, run_id="r2", agent="nas", node_id="node-9", reason=reason, **times)


@pytest.mark.parametrize(("status", "reason"), MISSED)
def test_the_jobs_page_names_the_offline_machine_and_when_the_job_last_actually_ran(admin, cluster, status, reason):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.SUCCESS)
    miss(cluster, status, reason)
    if status is Status.SKIPPED:
        miss(cluster, *MISSED[0])
    assert last_cell(admin) == last_cell(admin, "?status=waiting") == "waiting for nas last ran 1 h ago"
    assert "No job matches" in page(admin, "/ui/jobs?status=ok")


def test_the_time_of_the_last_run_is_shown_even_if_history_has_only_skipped_ticks(admin, cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.SUCCESS)
    cluster.rows.clear()
    miss(cluster, *MISSED[0])
    assert last_cell(admin) == "waiting for nas last ran 1 h ago"


def test_a_failure_stays_visible_while_the_next_run_waits_for_a_machine(admin, cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.FAILED)
    miss(cluster, *MISSED[0])
    assert last_cell(admin, "?status=failed") == "failed waiting for nas 1 h ago"


@pytest.mark.parametrize("reason", ["paused", "overlap: the last run is still open", "blackout"])
def test_a_skipped_tick_is_not_the_time_of_the_last_success(admin, cluster, reason):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.SUCCESS)
    miss(cluster, Status.SKIPPED, reason)
    assert last_cell(admin) == "OK 1 h ago"


def test_a_run_is_not_listed_as_ok_on_the_machine_that_missed_it(admin, cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "r2", one=Status.SUCCESS)
    miss(cluster, *MISSED[0])
    assert '<td class="machines"><a href="/ui/machines/one">one</a></td>' in page(admin, "/ui/jobs/backup")


def test_the_jobs_page_names_the_lock_that_a_first_run_waits_for(admin, cluster):
    cluster.add_job("backup", lock="db")
    assert last_cell(admin) == "not run yet"
    cluster.waits[cluster.uids["backup"]] = {"r1": "lock db is held by report on db1"}
    assert last_cell(admin) == "waiting for lock db"
