"""The Overview, its timeline, and the status in the header of the other pages."""

from __future__ import annotations

import re
from html import unescape

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import Delivery
from meshcron.domain.rollbacks import Rollback
from meshcron.web.pages import overview
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import fail, listed, page, text, words


def tiles(admin):
    """The link of each count, by its text."""
    counts = page(admin, "/ui/").partition('class="tiles"')[2].partition("</nav>")[0]
    return {text(inner): unescape(url) for url, inner in re.findall(r'href="(.*?)">(.*?)</a>', counts, re.DOTALL)}


def header(admin):
    return text(re.search(r'<div class="alerts">(.*?)</div>', page(admin, "/ui/jobs"), re.DOTALL)[1])


def timeline(admin, query=""):
    return page(admin, f"/ui/{query}").partition('id="timeline"')[2].partition("</section>")[0]


def ran(cluster, name, *ages_us, status=Status.SUCCESS):
    """Adds a job without upcoming runs that ran for a second at each of these times ago, oldest first."""
    cluster.add_job(name)
    cluster.views[name] = replace(cluster.views[name], next_wall_us=None)
    for age_us in ages_us:
        at_us = NOW_US - age_us
        times = {"scheduled_wall_us": at_us, "started_wall_us": at_us, "finished_wall_us": at_us + SECOND_US}
        cluster.add_execution(name, status, **times)


def test_each_job_count_on_the_overview_links_to_a_list_of_exactly_those_jobs(admin, cluster):
    """A job whose last run was killed does not count as OK. A failed job counts as failing even while it runs again."""
    ran(cluster, "good", HOUR_US)
    ran(cluster, "killed", HOUR_US, status=Status.KILLED)
    fail(cluster, "acknowledged")
    admin.send("/ui/jobs/acknowledged", form_on="/ui/", do="wait")
    fail(cluster, "again")
    cluster.add_execution("again", Status.RUNNING)
    cluster.add_job("typo", tags={"role": "wbe"})
    cluster.waits[cluster.add_job("locked", lock="db").uid] = {"r0": "lock db is held by again on agent1"}
    cluster.add_job("new")
    links = tiles(admin)
    assert admin.get(links.pop("2 of 2 machines online")).status == 200
    assert {label: listed(admin, url) for label, url in links.items()} == {
        "1 failing": ["again"],
        "1 cannot run": ["typo"],
        "1 waiting": ["locked"],
        "1 OK": ["good"],
        "1 acknowledged": ["acknowledged"],
    }
    assert "7 jobs , including 1 killed , 1 not run yet ." in words(page(admin, "/ui/"))
    assert "locked is waiting: lock db is held by again on agent1" in words(page(admin, "/ui/"))


def test_the_overview_omits_counts_that_are_zero(admin, cluster):
    ran(cluster, "good", HOUR_US)
    assert list(tiles(admin)) == ["1 OK", "2 of 2 machines online"]


def test_the_upcoming_page_lists_each_job_due_within_24_hours_once(admin, cluster, monkeypatch):
    for name, schedule, in_us in [
        ("nightly", "0 23 * * *", 23 * HOUR_US),
        ("often", "@every 1s", SECOND_US),
        ("later", "0 1 2 * *", 25 * HOUR_US),
    ]:
        cluster.add_job(name, schedule=schedule)
        cluster.views[name] = replace(cluster.views[name], next_wall_us=NOW_US + in_us)
    cluster.add_job("off", disabled=True)
    for parent, name in [("nightly", "child"), ("child", "grandchild")]:
        cluster.views[name] = replace(cluster.add_job(name, parent_jobs=(parent,)), next_wall_us=None)
        cluster.views[parent] = replace(cluster.views[parent], dependents=("off", name))
    assert "nightly can lead to child , grandchild " in words(page(admin, "/ui/upcoming"))
    assert 'href="/ui/upcoming"' in page(admin, "/ui/")
    names = r'<td class="name">\s*<a href="/ui/jobs/([^"]*)"'
    assert re.findall(names, page(admin, "/ui/upcoming")) == ["often", "nightly"]
    assert "sort=next" not in page(admin, "/ui/upcoming")
    monkeypatch.setattr(overview, "UPCOMING_MAX", 1)
    assert re.findall(names, page(admin, "/ui/upcoming")) == ["often"]
    assert "sort=next" in page(admin, "/ui/upcoming")


def test_an_offline_machine_is_shown_in_the_header_and_on_the_overview(admin, cluster):
    cluster.names["node-3"] = "agent3"
    cluster.add_job("backup")
    assert header(admin) == "3 machines online"
    assert "Nothing needs attention. 1 job , including 1 not run yet . Running" in words(page(admin, "/ui/"))
    cluster.failed = {"agent3"}
    assert header(admin) == "1 machine offline"
    shown = words(page(admin, "/ui/"))
    assert "2 of 3 machines online There are warnings. 1 job" in shown
    assert "The cluster stops if it loses another voting machine. agent3 is offline" in shown


def test_the_header_lists_every_problem(admin, cluster):
    fail(cluster, "backup")
    admin.send("/ui/", do="pause", until="")
    cluster.failed = {"agent2"}
    cluster.no_leader()
    assert header(admin) == "No leader 1 failing 1 machine offline Schedules paused"


def test_the_overview_does_not_show_a_run_on_an_offline_machine_as_running(admin, cluster):
    cluster.add_job("backup")
    times = dict.fromkeys(("scheduled_wall_us", "started_wall_us"), NOW_US - MINUTE_US)
    cluster.add_execution("backup", Status.RUNNING, node_id="node-2", agent="agent2", **times)
    assert (listed(admin, "/ui/jobs?status=running"), "1 waiting" in tiles(admin)) == (["backup"], False)
    assert '<rect class="run"' in timeline(admin)
    cluster.failed = {"agent2"}
    assert (listed(admin, "/ui/jobs?status=running"), "1 waiting" in tiles(admin)) == ([], True)
    assert "State unknown: the machine is offline." in page(admin, "/ui/")
    assert "was running when" not in page(admin, "/ui/")
    assert "agent2 went offline" in page(admin, "/ui/jobs")
    for path in ("/ui/", "/ui/jobs"):
        main = page(admin, path).partition("<main")[2].partition("</main>")[0]
        assert not re.findall(r'<(?:svg|rect|path) class="(?:mark )?run"', main), path


def test_a_job_whose_machines_are_offline_waits_for_them_only_when_a_run_is_due(admin, cluster):
    cluster.add_job("backup", tags={"role": "web"})
    cluster.add_execution("backup")
    cluster.failed = {"agent1", "agent2"}
    shown = words(page(admin, "/ui/"))
    assert ("There are warnings." in shown, "waiting" in shown) == (True, False)
    assert "OK agent1 and agent2 are offline" in words(page(admin, "/ui/jobs?status=ok"))
    assert listed(admin, "/ui/jobs?status=unrunnable") == []
    cluster.add_execution("backup", Status.ARMED, scheduled_wall_us=NOW_US - MINUTE_US, started_wall_us=0)
    assert listed(admin, "/ui/jobs?status=waiting") == ["backup"]


def test_the_overview_shows_why_a_run_is_late(admin, cluster):
    cluster.add_job("backup")
    row = cluster.add_execution("backup", Status.ARMED, scheduled_wall_us=NOW_US - MINUTE_US, started_wall_us=0)
    assert "backup is waiting: 1 min late on agent1" in words(page(admin, "/ui/"))
    cluster.waiting[row.id] = "all 8 slots of agent1 are in use"
    cluster.add_job("backup", owner="changed, so that its runs are read again")
    assert "backup is waiting: all 8 slots of agent1 are in use" in words(page(admin, "/ui/"))


@pytest.mark.parametrize(
    ("ages_us", "shown"),
    [
        ((), "1 hour"),
        ((10 * MINUTE_US, MINUTE_US), "1 hour"),
        ((3 * HOUR_US, MINUTE_US), "6 hours"),
        ((30 * DAY_US, MINUTE_US), "24 hours"),
        ((10 * DAY_US, 3 * DAY_US), "7 days"),
    ],
)
def test_the_default_timeline_range_fits_the_age_of_the_runs(admin, cluster, ages_us, shown):
    ran(cluster, "backup", *ages_us)
    assert re.findall(r'aria-current="true">(.*?)<', timeline(admin)) == [shown]


@pytest.mark.parametrize(("older", "shown"), [(2, "24 hours"), (3, "7 days")])
def test_the_default_timeline_range_shows_at_least_half_of_the_jobs_of_the_week(admin, cluster, older, shown):
    for number, age_us in enumerate([20 * HOUR_US] * 2 + [3 * DAY_US] * older + [9 * DAY_US] * 4):
        ran(cluster, f"job-{number}", age_us)
    assert re.findall(r'aria-current="true">(.*?)<', timeline(admin)) == [shown]


def test_each_timeline_range_shows_only_the_runs_within_it(admin, cluster):
    ran(cluster, "backup", 8 * DAY_US, 6 * DAY_US, 23 * HOUR_US, 5 * HOUR_US, 50 * MINUTE_US)
    shown = [re.search(r"(\d+) runs?,", timeline(admin, f"?range={key}"))[1] for key in ("1h", "6h", "24h", "7d")]
    assert shown == ["1", "2", "3", "4"]
    response = admin.get("/ui/?range=1y")
    assert (response.status, "1h, 6h, 24h, 7d" in response.body.decode()) == (400, True)


def test_the_timeline_shows_only_15_jobs_until_the_user_expands_it(admin, cluster):
    """The timeline on the Overview page has one row for each job. Failing jobs come first, and jobs without a recent
    run come last."""
    ran(cluster, "an-old-job", 9 * DAY_US)
    for number in range(20):
        ran(cluster, f"job-{number:02}", HOUR_US)
    ran(cluster, "zfs", HOUR_US, status=Status.FAILED)
    jobs = [f"job-{number:02}" for number in range(20)]
    assert re.findall(r'href="/ui/jobs/([\w-]+)', timeline(admin)) == ["zfs", *jobs[:14]]
    assert re.findall(r'href="/ui/jobs/([\w-]+)', timeline(admin, "?rows=all")) == ["zfs", *jobs, "an-old-job"]


def test_a_full_timeline_prefers_recovered_jobs_and_then_jobs_with_fewer_runs(admin, cluster, monkeypatch):
    monkeypatch.setattr("meshcron.web.timeline.ROWS", 2)
    ran(cluster, "recovered", 2 * HOUR_US, status=Status.FAILED)
    for name, successes in {"frequent": 1000, "nightly": 7, "recovered": 5000}.items():
        ran(cluster, name, HOUR_US)
        cluster.views[name] = replace(cluster.views[name], success_count=successes)
    assert re.findall(r'href="/ui/jobs/([\w-]+)', timeline(admin)) == ["nightly", "recovered"]


@pytest.mark.parametrize(("days", "is_shown"), [(2, True), (4, False)])
def test_the_overview_warns_for_three_days_after_a_rollback(admin, cluster, days, is_shown):
    ran(cluster, "good", HOUR_US)
    at_us = NOW_US - days * 24 * HOUR_US
    cluster.rollback = Rollback(voter="web1", until_wall_us=at_us, decided_wall_us=at_us, found_wall_us=at_us)
    shown = text(page(admin, "/ui/"))
    assert ["There are warnings." in shown, "web1 was rolled back" in shown] == [is_shown] * 2


def test_the_overview_warns_while_a_receiver_fails(admin, cluster):
    ran(cluster, "good", HOUR_US)
    for error in ("connection refused", ""):
        cluster.delivered = [Delivery(receiver="chat", error=error, at_wall_us=NOW_US)]
        shown = text(page(admin, "/ui/"))
        found = ["There are warnings." in shown, "notification to chat was not delivered" in shown]
        assert found == [bool(error)] * 2
