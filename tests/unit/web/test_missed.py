"""A run that causes a `missed` notification needs attention, and can be acknowledged."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Status
from tests.unit.api.samples import run
from tests.unit.web.reading import last_cell, page, words

DEADLINE = "agent down for longer than start_deadline (30 s)"


@pytest.fixture(autouse=True)
def backup(cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "r1", one=Status.SUCCESS)


def miss(cluster, run_id="r2", reason=DEADLINE):
    """Two hours later, the run of an hour ago has not started on nas."""
    cluster.wall_us += 2 * HOUR_US
    times = {"scheduled_wall_us": cluster.wall_us - HOUR_US, "started_wall_us": 0, "finished_wall_us": 0}
    cluster.add_execution("backup", Status.SKIPPED, run_id=run_id, agent="nas", node_id="9", reason=reason, **times)


def acknowledge(admin, run_id):
    return admin.send("/ui/jobs/backup", do="wait", run_id=run_id).status


def shown(admin):
    """The job's `missed` and whether it has `seen`, then the counts of /v1/stats."""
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
    assert "0 failing 1 missed 0 running 0 waiting 0 OK" in words(overview)
    assert "1 job needs attention." in words(overview)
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


def test_it_is_acknowledged_until_the_next_one(admin, cluster):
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
    run(cluster, "backup", "r4", one=Status.SUCCESS)
    assert shown(admin) == (None, False, 0, 0)


def test_a_job_that_failed_and_missed_a_run_is_listed_once(admin, cluster):
    """One acknowledgment covers both. It does not cover the next missed run."""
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
