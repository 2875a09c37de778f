"""A run that causes a `missed` notification needs attention, and can be acknowledged."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, MINUTE_US
from meshcron.domain.model import Status
from meshcron.service.cluster_views import FAILED
from meshcron.web.widgets.text import Times
from tests.unit.api.samples import run
from tests.unit.web.reading import last_cell, page, words

DEADLINE = "agent down for longer than start_deadline (30 s)"


@pytest.fixture(autouse=True)
def backup(cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.SUCCESS)


def miss(cluster, run_id="r2", reason=DEADLINE):
    """Advances the clock by two hours, and adds a run that was due an hour ago and did not start on nas."""
    cluster.wall_us += 2 * HOUR_US
    times = {"scheduled_wall_us": cluster.wall_us - HOUR_US, "started_wall_us": 0, "finished_wall_us": 0}
    cluster.add_execution("backup", Status.SKIPPED, run_id=run_id, agent="nas", node_id="9", reason=reason, **times)


def acknowledge(admin, run_id):
    return admin.send("/ui/jobs/backup", do="wait", run_id=run_id).status


def shown(admin):
    """Returns the job's `missed.acknowledged`, whether it has `seen`, and the failed and missed job counts."""
    job, counts = admin.get("/v1/jobs/backup").json, admin.get("/v1/stats").json["jobs"]
    return job.get("missed", {}).get("acknowledged"), "seen" in job, counts["failed"], counts["missed"]


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        (DEADLINE, "machine offline for longer than start_deadline (30 s)"),
        ("missed: nobody could run it in time", "it could not be started in time"),
        ("no agent matches its tags", "no machine matches the job"),
        ("gave up waiting for nas: start_deadline is 1 h", "gave up waiting for nas"),
    ],
)
def test_every_page_shows_a_missed_run(admin, cluster, reason, text):
    miss(cluster, reason=reason)
    overview = page(admin, "/ui/")
    assert "<title>(1) Overview" in overview
    assert words(overview).startswith("1 missed 2 of 2 machines online A job needs attention.")
    assert "Last success on nas: never." in words(overview)
    for path in ("/ui/", "/ui/jobs/backup"):
        assert "missed a run 1 h ago on nas" in words(page(admin, path))
        assert words(page(admin, path)).count(f"on nas: {text}") == 1
    assert last_cell(admin) == last_cell(admin, "?status=missed") == "missed last ran 1 h 58 min ago"
    assert "1 missed" in page(admin, "/ui/machines").partition("<main")[0]
    assert admin.get("/v1/jobs/backup").json["missed"] == {
        "run_id": "r2",
        "scheduled_at": "2030-01-01T01:00:00Z",
        "agents": ["nas"],
        "reason": reason,
        "acknowledged": False,
    }


def succeed(cluster, name, agent, *minutes):
    """Adds successful runs at these minutes after the missed run. Returns their times as the pages show them."""
    times = [cluster.wall_us - HOUR_US + minute * MINUTE_US for minute in minutes]
    for at_us in times:
        when = {"scheduled_wall_us": at_us, "started_wall_us": at_us, "finished_wall_us": at_us + 1}
        cluster.add_execution(name, Status.SUCCESS, run_id=f"{name}{agent}{at_us}", agent=agent, **when)
    return [Times(cluster.wall_us).recent(at_us) for at_us in times]


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        (DEADLINE, "nas went offline after {nas[1]} and was back by {nas[2]}."),
        ("missed: nobody could run it in time", "It still started a job at {pi[0]}, and did so again by {pi[1]}."),
    ],
)
def test_the_web_ui_estimates_when_a_machine_was_offline_from_its_other_runs(admin, cluster, reason, text):
    """A machine has missed a run. The web UI estimates when the machine was offline from its runs of other jobs, before
    and after the missed one."""
    miss(cluster, reason=reason)
    cluster.add_job("other")
    # Standalone jobs are ignored, because they also run on a disconnected machine.
    cluster.add_job("own", standalone=True)
    succeed(cluster, "own", "nas", -1, 1)
    nas, pi = succeed(cluster, "other", "nas", -30, -20, *range(17, 59)), succeed(cluster, "other", "pi", -5, 5)
    for path in ("/ui/", "/ui/jobs/backup", "/ui/runs/r2"):
        assert text.format(nas=nas, pi=pi) in words(page(admin, path)), path


def test_no_outage_times_are_shown_without_other_runs_as_evidence(admin, cluster):
    miss(cluster)
    assert "went offline" not in words(page(admin, "/ui/jobs/backup"))


@pytest.mark.parametrize(("silent_minutes", "is_same_outage"), [(70, True), (50, False)])
def test_a_missed_run_names_the_current_outage_only_if_it_began_before_the_run(
    admin, cluster, monkeypatch, silent_minutes, is_same_outage
):
    miss(cluster)
    nas = replace(cluster.member_views()[1], name="nas", status=FAILED, silent_us=silent_minutes * MINUTE_US)
    monkeypatch.setattr(cluster, "member_views", lambda: [nas])
    since = Times(cluster.wall_us).recent(cluster.wall_us - nas.silent_us)
    assert (f"nas has been offline since {since}." in words(page(admin, "/ui/jobs/backup"))) == is_same_outage
    assert words(page(admin, "/ui/")).count("has been offline") == 1


def test_an_acknowledgment_lasts_until_the_next_missed_run(admin, cluster):
    miss(cluster)
    assert shown(admin) == (False, False, 0, 1)
    assert acknowledge(admin, "r2") == 303
    assert shown(admin) == (True, False, 0, 0)
    assert "Nothing needs attention." in page(admin, "/ui/")
    assert last_cell(admin, "?status=acknowledged") == "missed acknowledged last ran 1 h 58 min ago"
    assert "Acknowledged by admin" in words(page(admin, "/ui/jobs/backup"))
    miss(cluster, "r3")
    assert acknowledge(admin, "r2") == 409
    assert shown(admin) == (False, False, 0, 1)
    succeed(cluster, "backup", "nas", 30)
    assert shown(admin) == (None, False, 0, 0)


def test_a_job_that_failed_and_missed_a_run_is_listed_once(admin, cluster):
    """One acknowledgment covers both the failure and the missed run, but not the next missed run."""
    run(cluster, "backup", "bad", one=Status.FAILED)
    miss(cluster)
    assert shown(admin) == (False, False, 1, 0)
    assert "It also missed a run 1 h ago on nas" in words(page(admin, "/ui/"))
    assert acknowledge(admin, "bad") == 303
    assert shown(admin) == (True, True, 0, 0)
    miss(cluster, "r3")
    assert shown(admin) == (False, True, 0, 1)
    assert acknowledge(admin, "r3") == 303
    assert shown(admin) == (True, True, 0, 0)


def test_a_disabled_job_needs_no_attention(admin, cluster):
    miss(cluster)
    cluster.add_job("backup", disabled=True)
    assert "Nothing needs attention." in page(admin, "/ui/")
    assert shown(admin) == (False, False, 0, 0)


@pytest.mark.parametrize("early_us", [0, 2_000_000])
@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs/backup"])
def test_a_run_that_is_recorded_as_missed_before_it_is_due_was_missed_just_now(admin, cluster, path, early_us):
    miss(cluster)
    cluster.wall_us = cluster.rows[-1].scheduled_wall_us - early_us
    assert "missed a run just now on nas" in words(page(admin, path))
