"""The History page."""

from __future__ import annotations

import re
import time

import pytest

from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.web.pages.history import HALF_HOUR_US
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page, words


def found(browser: Browser, query: str = "") -> list[str]:
    """Returns the job name of each listed run."""
    return re.findall(r'<td class="name"><a href="/ui/jobs/([^"]*)"', page(browser, f"/ui/history?{query}"))


def ran(cluster: FakeCluster, name: str, status: str = "success", *, ago: int = 60, **more: object) -> None:
    """Adds a run that was due `ago` seconds ago."""
    due_us = NOW_US - ago * SECOND_US
    times = {"scheduled_wall_us": due_us, "started_wall_us": due_us, "finished_wall_us": due_us + SECOND_US}
    cluster.add_execution(name, Status(status), **(times | more))


def test_history_filters_by_status_machine_job_output_and_time(admin: Browser, cluster: FakeCluster) -> None:
    for name in ("a", "b", "c"):
        cluster.add_job(name)
    cluster.step_us = 3600 * SECOND_US
    ran(cluster, "a", ago=7200)
    ran(cluster, "b", "failed", ago=3600, output_tail="disk full\n", exit_code=1)
    ran(cluster, "c", "timeout", ago=60, agent="agent2")
    assert found(admin) == ["c", "b", "a"]
    assert (found(admin, "status=failed"), found(admin, "status=ok")) == (["c", "b"], ["a"])
    assert (found(admin, "agent=agent2"), found(admin, "job=a"), found(admin, "q=DISK")) == (["c"], ["a"], ["b"])
    assert found(admin, f"at={(NOW_US - 3600 * SECOND_US) // HALF_HOUR_US}") == ["b"]
    assert "No runs found." in words(page(admin, "/ui/history?q=nothing"))
    assert [admin.get(f"/ui/history?{query}").status for query in ("status=odd", f"at={2**50}")] == [400, 400]


def test_successful_runs_of_frequent_jobs_are_hidden_by_default(admin: Browser, cluster: FakeCluster) -> None:
    """A job that runs every second would fill the list. `all=1` shows the hidden runs."""
    cluster.add_job("often")
    ran(cluster, "often", ago=3)
    ran(cluster, "often", "failed", ago=2)
    assert found(admin) == ["often"]
    assert "1 successful run of frequent jobs is hidden." in words(page(admin, "/ui/history"))
    assert found(admin, "all=1") == ["often", "often"]


def test_history_pagination_lists_every_run_exactly_once(admin: Browser, cluster: FakeCluster) -> None:
    """200 of the 250 runs were due at the same time, so a page boundary falls among them."""
    cluster.add_job("a")
    for ago in (*range(250, 200, -1), *[200] * 200):
        ran(cluster, "a", ago=ago)
    path, runs = "/ui/history?all=1", list[str]()
    for _ in range(3):
        html = page(admin, path)
        runs += re.findall(r'<td><a href="(/ui/runs/[^"]*)"', html)
        older = re.search(r'<a href="([^"]*)">Older runs', html)
        path = older[1].replace("&amp;", "&") if older else ""
    assert (len(runs), len(set(runs)), path) == (250, 250, "")


def test_the_pages_of_one_job_list_every_run_although_some_were_recorded_late(admin, cluster):
    """The first page ends with runs that are older than all those of the second page."""
    cluster.add_job("a")
    for ago in (*range(200, 150, -1), *range(900, 890, -1), *range(95, 0, -1)):
        ran(cluster, "a", ago=ago)
    first = page(admin, "/ui/history?job=a")
    second = page(admin, re.search(r'<a href="([^"]*)">Older runs', first)[1].replace("&amp;", "&"))
    runs = re.findall(r'<td><a href="(/ui/runs/[^"]*)"', first + second)
    assert (len(runs), len(set(runs))) == (155, 155)


@pytest.fixture
def in_berlin(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_berlin")
def test_the_date_filter_includes_its_first_and_last_day_in_local_time(admin, cluster):
    """The time zone is Berlin. There are runs exactly at the midnights that begin and end 31 December, and one second
    before each."""
    cluster.step_us = HOUR_US
    for name, ago in {"dec30": 25 * 3600 + 1, "first": 25 * 3600, "last": 3601, "jan1": 3600}.items():
        cluster.add_job(name)
        ran(cluster, name, ago=ago)
    assert found(admin, "from=2029-12-31&to=2029-12-31") == ["last", "first"]
    assert (found(admin, "from=2030-01-01&to="), found(admin, "to=2029-12-30")) == (["jan1"], ["dec30"])
    assert found(admin, "from=0001-01-01&to=9999-12-30&job=last") == ["last"]
    assert found(admin, "to=1950-01-01") == found(admin, "from=2031-01-01&to=2031-01-01") == []
    assert "Results per half hour Mon 31 Dec 2029," in words(page(admin, "/ui/history?from=2029-12-31&to=2029-12-31"))
    assert "Results per" not in page(admin, "/ui/history?from=2029-12-01")
    assert "The range ends before it begins." in admin.get("/ui/history?from=2030-01-01&to=2029-12-31").body.decode()


@pytest.mark.parametrize("query", ["from=yesterday", "to=2030-02-30", "from=2030-01-01T10:00", "to=9999-12-31"])
def test_an_invalid_date_filter_is_rejected(admin, query):
    response = admin.get(f"/ui/history?{query}")
    assert (response.status, "is not a date" in response.body.decode()) == (400, True)


def test_the_older_runs_link_keeps_the_date_range(admin, cluster):
    cluster.add_job("a")
    for ago in (9 * 86_400, *range(150, 0, -1)):
        ran(cluster, "a", ago=ago)
    older = re.search(r'\?([^"]*)">Older runs', page(admin, "/ui/history?all=1&from=2029-12-29"))[1]
    assert len(found(admin, older.replace("&amp;", "&"))) == 50


def test_a_search_says_that_it_covers_only_names_and_messages(admin, cluster):
    cluster.add_job("a")
    cluster.add_execution("a", output_tail="copying\nfinished\n")
    scope = "The search covers job names and the message of each run"
    pages = [words(page(admin, f"/ui/history?q={text}")) for text in ("copying", "finished", "&all=1")]
    assert [(scope in one, "No runs found" in one) for one in pages] == [(True, True), (True, False), (False, False)]
