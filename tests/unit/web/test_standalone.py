"""Standalone jobs in the web UI: a missing report is not a success, and a success on one machine hides no failure on
another."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US
from meshcron.domain.model import Status
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import MERGED
from meshcron.domain.standalone import Counts, LastResult, LocalJob
from meshcron.service.job_cache import RUNS_MAX
from tests.unit.api.api_fake import NOW_US
from tests.unit.api.samples import run
from tests.unit.web.job_form import fields
from tests.unit.web.reading import last_cell, page, words

UNDELIVERED = "two has not received the last change to its standalone jobs."


@pytest.fixture(autouse=True)
def _backup(cluster):
    """Adds a standalone job that the machines `one` and `two` hold, and advances the clock by an hour."""
    cluster.names |= {"node-1": "one", "node-2": "two"}
    cluster.leader = "one"
    cluster.add_job("backup", standalone=True)
    for machine in ("one", "two"):
        cluster.add_holder("backup", machine)
    cluster.wall_us = NOW_US + HOUR_US + 2 * MINUTE_US


def test_an_unreported_standalone_run_is_shown_as_neither_success_nor_failure(admin, cluster):
    run(cluster, "backup", "r1", two=Status.SUCCESS)
    cluster.failed = {"two"}
    cluster.add_holder("backup", "two", due_wall_us=NOW_US + HOUR_US)
    assert last_cell(admin, "?status=no_report").startswith("no report from two since ")
    assert all("No job matches" in page(admin, f"/ui/jobs?status={group}") for group in ("ok", "failed"))
    overview = page(admin, "/ui/")
    assert "1 not reported" in words(overview)
    assert "backup may have run: no report from two since" in words(overview)
    assert '<rect class="stalled"' in overview
    assert "No report from two since" in words(page(admin, "/ui/jobs/backup"))
    assert ["no report since" in words(page(admin, f"/ui/machines/{name}")) for name in ("one", "two")] == [False, True]


def test_a_standalone_job_on_offline_machines_is_not_shown_as_having_no_machine(admin, cluster):
    cluster.add_job("own", standalone=True, tags={"role": "web"})
    cluster.failed = set(cluster.names.values())
    assert "on no machine" not in page(admin, "/ui/jobs/own")


def test_a_standalone_job_that_was_paused_on_its_own_machine_is_shown_as_paused(admin, cluster):
    run(cluster, "backup", "r1", two=Status.SUCCESS)
    cluster.add_holder("backup", "two", paused=Paused(""))
    assert last_cell(admin, "?status=paused").startswith("paused on two")


def test_a_success_on_one_machine_does_not_hide_a_failure_on_another(admin, cluster):
    run(cluster, "backup", "r1", two=Status.FAILED)
    run(cluster, "backup", "r2", one=Status.FAILED)
    run(cluster, "backup", "r3", one=Status.SUCCESS)
    cluster.add_holder("backup", "two", failure="failed")
    assert admin.get("/v1/jobs/backup").json["last_run"]["agents"] == ["two"]
    assert last_cell(admin, "?status=failed").startswith("failed")
    assert "backup failed 1 h ago on two" in words(page(admin, "/ui/"))
    assert "The last run failed 1 h ago on two" in words(page(admin, "/ui/jobs/backup"))
    assert 'class="status act"><svg' in page(admin, "/ui/machines/two").partition("<main")[2]
    assert '<rect class="act"' in page(admin, "/ui/history")
    assert 'meshcron_job_failed{job_name="backup"} 1' in admin.get("/metrics").body.decode()
    assert admin.send("/ui/jobs/backup", do="wait", run_id="r1").status == 303


@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs", "/ui/machines/two"])
def test_pages_warn_until_the_holder_has_received_a_change_to_its_standalone_job(admin, cluster, path):
    cluster.received["two"] = False
    assert UNDELIVERED in words(page(admin, path))
    cluster.received["two"] = True
    assert UNDELIVERED not in words(page(admin, path))


def test_pausing_or_deleting_a_job_warns_that_an_offline_holder_keeps_running_it(admin, cluster):
    cluster.failed, cluster.received["two"] = {"two"}, False
    shown = words(page(admin, admin.send("/ui/jobs/backup", do="pause").headers["Location"]))
    assert "two has not received the last change to its jobs. Until it has, this job runs there as before." in shown
    assert b"keep running the job until they are back: two." in admin.send("/ui/jobs/backup", do="ask-delete").body
    assert UNDELIVERED in words(page(admin, admin.send("/ui/jobs/backup", do="delete").headers["Location"]))


def test_the_form_rejects_a_lock_for_a_standalone_job_at_the_lock_field(admin, cluster):
    form = fields(page(admin, "/ui/jobs/backup/edit"))
    html = admin.post("/ui/jobs/backup/edit", **form | {"standalone": "true", "lock": "db"}).body.decode()
    assert 'id="about-lock" class="wrong">Is not possible for a standalone job' in html


@pytest.mark.parametrize(
    ("status", "reason"),
    [(Status.FAILED, Counts(80, 21, 1).merged_reason), (Status.LOST, "no report from two; the machine was removed")],
)
def test_the_web_ui_shows_the_time_range_of_a_record_that_summarizes_many_ticks(admin, cluster, status, reason):
    times = {"started_wall_us": 0, "finished_wall_us": 0, "until_wall_us": NOW_US + HOUR_US}
    cluster.add_execution("backup", status, run_id="r1", agent="two", reason=reason, count=102, **times)
    assert f"{reason[1:]}. This record covers the times from" in words(page(admin, "/ui/runs/r1"))
    assert reason in words(history := page(admin, "/ui/history"))
    assert "102 runs" not in history


def test_a_disconnected_machine_shows_its_own_standalone_runs(admin, cluster):
    cluster.leader, cluster.not_ready = "", "no majority of the voters"
    last = LastResult("failed", "", NOW_US, cluster.wall_us - 5 * MINUTE_US, 1)
    job = cluster.views["backup"].job
    cluster.local = [LocalJob(job=job, next_wall_us=0, suppressed="", paused=None, running=0, last=last, unreported=3)]
    overview = words(page(admin, "/ui/"))
    assert ("Only standalone jobs can start." in overview, "backup failed 5 min ago" in overview) == (True, True)
    assert "Only standalone jobs start." in page(admin, "/ui/machines")
    assert "This job still runs" in page(admin, "/ui/jobs/backup")


def test_the_timeline_shows_a_merged_record_behind_many_newer_runs(admin, cluster):
    cluster.add_execution("backup", run_id="merged", reason=MERGED, count=5, until_wall_us=NOW_US + MINUTE_US)
    for _ in range(2 * RUNS_MAX):
        cluster.add_execution("backup")
    assert 'href="/ui/runs/merged"' in page(admin, "/ui/?range=24h")
