"""The layout of a job's page."""

from __future__ import annotations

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
