"""The pages of a job whose history was pruned."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Status
from meshcron.text.times import instant_text
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page, words

GONE = "The run that you opened is no longer in the history of this job."


def test_the_link_of_a_pruned_run_leads_to_its_job_which_says_why(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup")
    response = admin.get(f"/ui/runs/{cluster.views['backup'].uid}-m7?of=1800000000-agent1-7")
    assert (response.status, response.headers["Location"]) == (303, "/ui/jobs/backup?missing_run=1")
    assert GONE in words(page(admin, response.headers["Location"]))
    assert GONE not in words(page(admin, "/ui/jobs/backup"))


@pytest.mark.parametrize("run_id", ["999-m7", "nonsense", "9" * 30 + "-m7"])
def test_a_run_of_no_job_is_not_found(admin: Browser, cluster: FakeCluster, run_id: str) -> None:
    cluster.add_job("backup")
    assert admin.get(f"/ui/runs/{run_id}").status == 404


def test_a_failure_from_before_a_gap_is_shown_but_is_not_one_of_the_last_runs(
    admin: Browser, cluster: FakeCluster
) -> None:
    """The history has an old failure, and after a gap one more failure and four successes."""
    cluster.add_job("backup")
    old = cluster.add_execution("backup", Status.FAILED)
    first = cluster.add_execution("backup", Status.FAILED)
    for _ in range(4):
        cluster.add_execution("backup")
    cluster.gaps_before[old.uid] = first.index
    cluster.views["backup"] = replace(cluster.views["backup"], success_count=100)
    cluster.wall_us = cluster.rows[-1].finished_wall_us + 1
    shown, api = page(admin, "/ui/jobs/backup"), Client(admin._client.port, SECRETS["admin"])
    assert "4 of the last 5 runs succeeded. Show earlier failures" in words(shown)
    assert f"/ui/runs/{old.run_id}" in page(admin, "/ui/history?job=backup&status=failed")
    assert "5 runs, 1 failed" in page(admin, "/ui/jobs")
    assert len(api("GET", "/v1/jobs?recent=30").json[0]["recent"]) == 5
    [day] = api("GET", "/v1/day").json
    assert (day["marks"][0]["run_id"], day["kept_from"]) == (old.run_id, instant_text(first.scheduled_wall_us))
