"""Sorting, grouping and the bulk actions of the Jobs page."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, INDEFINITE_US, MINUTE_US, SECOND_US, SOURCE
from meshcron.web.pages import jobs
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import EVIL, listed, page, text, words


@pytest.fixture
def three_jobs(cluster):
    """`a` takes long and ran first. `c` has never run, has no tags and no source, and is disabled."""
    cluster.add_job("a", tags={"role": "web"}, metadata={SOURCE: "git"}, timezone="Europe/Berlin", owner="ops")
    cluster.add_job("b", tags={"role": "db:1"}, metadata={SOURCE: "git"})
    cluster.add_job("c", disabled=True, timezone="Asia/Tokyo", owner="<billing>")
    cluster.views["b"] = replace(cluster.views["b"], next_wall_us=NOW_US + MINUTE_US)
    cluster.words = "At 02:30"
    for name, started_us, took_us in (("a", NOW_US - HOUR_US, 90 * SECOND_US), ("b", NOW_US - MINUTE_US, 20_000)):
        cluster.add_execution(name, started_wall_us=started_us, finished_wall_us=started_us + took_us)


@pytest.mark.usefixtures("three_jobs")
@pytest.mark.parametrize(
    ("column", "ascending", "descending"),
    [
        ("name", "abc", "cba"),
        ("status", "bac", "cab"),
        ("schedule", "cab", "bac"),
        ("machines", "cba", "abc"),
        ("duration", "bac", "abc"),
        ("last", "bac", "abc"),
        ("next", "bac", "abc"),
    ],
)
def test_jobs_can_be_sorted_by_each_column(admin, column, ascending, descending):
    """A job without a value comes last in both directions."""
    assert "".join(listed(admin, f"/ui/jobs?sort={column}")) == ascending
    assert "".join(listed(admin, f"/ui/jobs?sort=-{column}")) == descending
    assert f'href="/ui/jobs?sort=-{column}"' in page(admin, f"/ui/jobs?sort={column}")


@pytest.mark.usefixtures("three_jobs")
def test_slow_sorts_are_not_offered_for_many_jobs(admin, monkeypatch):
    monkeypatch.setattr(jobs, "JOBS_MAX", 2)
    assert "sort=duration" not in page(admin, "/ui/jobs")
    assert listed(admin, "/ui/jobs?sort=-duration") == listed(admin, "/ui/jobs")
    assert "sort=duration" in page(admin, "/ui/jobs?status=ok")


@pytest.mark.usefixtures("three_jobs")
@pytest.mark.parametrize(
    ("group", "rows"),
    [
        ("tag", ["role=db 1", "b", "role=web 1", "a", "No tags 1", "c"]),
        ("owner", ["&lt;billing&gt; 1", "c", "ops 1", "a", "No owner 1", "b"]),
        ("source", ["git 2", "a", "b", "No source 1", "c"]),
    ],
)
def test_jobs_can_be_grouped_by_tag_owner_or_source(admin, group, rows):
    html = page(admin, f"/ui/jobs?group={group}&sort=name")
    assert [text(one) for one in re.findall(r'<th colspan.*?</th>|<td class="name">.*?</a>', html)] == rows


@pytest.mark.usefixtures("three_jobs")
def test_the_job_list_shows_time_zones_and_durations_and_marks_jobs_that_cannot_run(admin):
    html = page(admin, "/ui/jobs")
    assert html.count('<tr class="unrunnable">') == 1
    assert "no matching machine last ran 1 min ago At 02:30 UTC one of role=db 20 ms" in words(html)
    assert "At 02:30 Europe/Berlin role=web 1 min 30 s" in words(html)


@pytest.mark.usefixtures("three_jobs")
def test_pause_and_resume_the_selected_jobs(admin, cluster):
    key = re.search(r'name="form_key" value="(\w+)"', page(admin, "/ui/jobs"))[1]

    def send(**fields):
        return admin.post("/ui/jobs", [("pick", "a"), ("pick", "c")], form_key=key, **fields)

    assert "Pause 2 jobs?" in send(do="ask-pause").body.decode()
    assert [send(do="pause", until="2000-01-01T00:00").status, send(do="explode").status] == [400, 400]
    assert not cluster.commands
    assert send(do="pause", until="").status == 303
    assert [view.job.paused_until for view in cluster.views.values()] == [INDEFINITE_US, 0, INDEFINITE_US]
    assert listed(admin, "/ui/jobs?status=paused") == ["a", "c"]
    send(do="resume")
    assert not any(view.job.paused_until for view in cluster.views.values())


def test_the_search_covers_descriptions(admin, cluster):
    cluster.add_job("a", description="Copies the Photos\nto the NAS")
    cluster.add_job("b")
    assert listed(admin, "/ui/jobs?q=nas+photos") == ["a"]


def test_markup_in_a_description_is_escaped(admin, cluster):
    cluster.add_job("a", description=f"</textarea>{EVIL}")
    for path in ("/ui/jobs/a", "/ui/jobs/a/edit"):
        html = page(admin, path)
        assert ("&lt;/textarea&gt;&lt;script&gt;alert(" in html, EVIL in html) == (True, False)


def test_the_list_shows_and_finds_the_unix_user_of_a_job(admin, cluster):
    cluster.add_job("a", run_as_user="zelda")
    cluster.add_job("b")
    assert re.findall(r"<small> as (\w+)</small>", page(admin, "/ui/jobs")) == ["zelda"]
    assert list(listed(admin, "/ui/jobs?q=zelda")) == ["a"]
