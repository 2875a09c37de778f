"""The pages show a success with a warning as a success, with its exit code."""

from __future__ import annotations

import re

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US
from meshcron.domain.model import Status
from meshcron.domain.results import warning_words
from meshcron.domain.standalone import LastResult, LocalJob
from meshcron.service.job_cache import RUNS_MAX
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import last_cell, listed, page, text, words

WARNING = "with a warning (exit code 24)"
WARNED = {"exit_code": 24, "has_warning": True}


@pytest.fixture(autouse=True)
def _backup(cluster):
    cluster.add_job("backup", warning_exit_codes=(24,))
    cluster.wall_us = NOW_US + HOUR_US


def warn(cluster, **more):
    cluster.add_execution("backup", run_id="warned", **WARNED, **more)


def tooltips(admin, path="/ui/?range=24h"):
    return [one for one in re.findall(r"<title>([^<]*)</title>", page(admin, path)) if "warning" in one]


@pytest.mark.parametrize(
    ("path", "count"),
    [
        ("/ui/", 2),  # the job's status, and the tooltip of its run
        ("/ui/jobs", 1),
        ("/ui/jobs/backup", 2),  # the status and the run
        ("/ui/runs/warned", 1),
        ("/ui/history?all=1", 1),
        ("/ui/machines/agent1", 2),  # the last run here, and the status
    ],
)
def test_each_page_says_ok_with_the_warning(admin, cluster, path, count):
    warn(cluster)
    assert words(page(admin, path)).count(f"OK {WARNING}") >= count
    assert 'class="status act"' not in page(admin, path)


def test_a_warning_needs_no_attention_and_has_its_own_filter(admin, cluster):
    cluster.add_job("other")
    warn(cluster)
    assert "Nothing needs attention. 2 jobs , including 1 with a warning" in words(page(admin, "/ui/"))
    assert listed(admin, "/ui/jobs?status=with_warning") == listed(admin, "/ui/jobs?status=ok") == ["backup"]


def test_a_status_other_than_ok_does_not_show_the_warning_of_the_last_success(admin, cluster):
    warn(cluster)
    cluster.add_execution("backup", Status.RUNNING)
    assert last_cell(admin).startswith("running last ran")
    assert listed(admin, "/ui/jobs?status=with_warning") == []


@pytest.mark.parametrize(("other", "outcome"), [(Status.SUCCESS, f"s, {WARNING}."), (Status.FAILED, "s.")])
def test_a_warning_on_one_machine_marks_the_run_unless_it_failed_on_another(admin, cluster, other, outcome):
    warn(cluster, scheduled_wall_us=NOW_US)
    cluster.add_execution("backup", other, run_id="warned", agent="two", node_id="node-2", scheduled_wall_us=NOW_US)
    shown = page(admin, "/ui/runs/warned")
    assert text(shown.partition('<p class="lead">')[2].partition("</p>")[0]).endswith(outcome)
    assert words(shown).count(f"OK {WARNING}") == 1
    assert (WARNING in words(page(admin, "/ui/history?all=1"))) == (other is Status.SUCCESS)


def test_the_history_finds_runs_by_their_warning(admin, cluster):
    warn(cluster)
    cluster.add_execution("backup", exit_code=24)  # a plain success code at that time
    assert re.findall(r'href="/ui/runs/([^"]*)', page(admin, "/ui/history?q=with+a+warning")) == ["warned"]


def test_the_timeline_keeps_the_warning_of_an_old_run(admin, cluster):
    warn(cluster)
    for _ in range(2 * RUNS_MAX):
        cluster.add_execution("backup")
    assert [one.partition(" ")[2] for one in tooltips(admin)] == [f"OK {WARNING}, 1.5 s"]


def test_warnings_that_are_close_together_share_one_mark(admin, cluster):
    for _ in range(50):
        cluster.add_execution("backup", **WARNED)
        cluster.add_execution("backup")
    later_us = NOW_US + 50 * MINUTE_US
    warn(cluster, scheduled_wall_us=later_us, started_wall_us=later_us, finished_wall_us=later_us + MINUTE_US)
    assert [one.partition(";")[2] for one in tooltips(admin)] == ["", " 49 earlier runs with a warning"]


def test_the_duration_chart_marks_a_warning_with_a_dot(admin, cluster):
    cluster.add_execution("backup")
    warn(cluster)
    shown = page(admin, "/ui/jobs/backup")
    assert (shown.count('<line class="warned"'), len(tooltips(admin, "/ui/jobs/backup"))) == (1, 1)
    assert "2 of the last 2 runs succeeded, 1 with a warning" in words(shown)


@pytest.mark.parametrize("code", [24, None])
def test_without_a_leader_a_standalone_job_shows_the_warning_that_was_recorded(admin, cluster, code):
    cluster.leader, cluster.not_ready = "", "no majority of the voters"
    last = LastResult("success", warning_words(code), NOW_US, cluster.wall_us - 5 * MINUTE_US, 24)
    job = cluster.views["backup"].job
    cluster.local = [LocalJob(job=job, next_wall_us=0, suppressed="", paused=None, running=0, last=last, unreported=3)]
    assert f"backup OK {f'{WARNING} ' if code else ''}5 min ago" in words(page(admin, "/ui/"))


def test_the_job_and_its_form_have_the_field_and_the_event(admin):
    assert "Warning exit codes 24" in words(page(admin, "/ui/jobs/backup"))
    form = page(admin, "/ui/jobs/backup/edit")
    assert 'name="warning_exit_codes"' in form
    assert "warning: a run succeeded with" in form
