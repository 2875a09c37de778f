"""The layout of a job's page."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.errors import NoLeader, OutcomeUnknown
from meshcron.service.cluster_views import FAILED
from tests.unit.web.reading import page, words


def test_run_with_shows_the_syntax_of_a_variable_and_names_the_parameters(admin, cluster):
    cluster.add_job("a", parameters=("DAY", "REGION"))
    cluster.add_job("b")
    html = page(admin, "/ui/jobs/a")
    assert 'aria-label="Variables" placeholder="NAME=VALUE"></textarea>' in html
    assert "Run with Parameters: DAY, REGION Machine" in words(html)
    assert "Run with Machine" in words(page(admin, "/ui/jobs/b"))


def test_the_runs_come_before_the_charts(admin, cluster):
    cluster.add_job("a")
    for _ in range(5):
        cluster.add_execution("a")
    html = page(admin, "/ui/jobs/a")
    assert html.index("<h2>Runs</h2>") < html.index("<figure>")


def test_a_machine_that_is_cut_off_does_not_claim_that_a_job_runs_only_there(admin, cluster, monkeypatch):
    cluster.add_job("a", tags={"meshcron.os": "linux:1"})
    here = replace(cluster.member_views()[0], name="web1", facts={"meshcron.os": "linux"})
    members = [here, replace(here, name="web2", node_id="other", status=FAILED, leader=False)]
    monkeypatch.setattr(cluster, "member_views", lambda: members)
    assert ", on web1." in words(page(admin, "/ui/jobs/a"))
    cluster.leader, cluster.not_ready = "", "no majority of the voters"
    assert ", on one of web1, web2." in words(page(admin, "/ui/jobs/a"))


@pytest.mark.parametrize(("error", "has_advice"), [(NoLeader("no leader"), True), (OutcomeUnknown("unknown"), False)])
def test_a_run_without_a_leader_says_how_to_get_the_form_back_only_if_nothing_has_started(
    admin, cluster, error, has_advice
):
    cluster.add_job("a")
    cluster.fails = error
    response = admin.send("/ui/jobs/a", do="run")
    assert response.status == 503
    assert ("submit the form again when there is a leader" in words(response.body.decode())) == has_advice
