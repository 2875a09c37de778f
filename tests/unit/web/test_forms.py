"""What the agent does so that no input is lost or misplaced. `tests/browser/test_drafts.py` tests the scripts."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import meshcron.web
from meshcron.errors import Conflict, InvalidRequest
from meshcron.web.pages import jobs
from tests.unit.web.conftest import hidden
from tests.unit.web.reading import listed, page, words

WITHOUT_DRAFT = {"login.html", "link.html", "remember.html"}
"""The pages that sign in, and a page that only a POST can show."""


def test_each_form_with_an_input_has_a_draft():
    has_input = re.compile(r'<input (?!type="hidden")|<select|<textarea|\.(line|area|choice|checkbox)\(|"pause\.html"')
    lacking = {
        template.name
        for template in Path(meshcron.web.__file__).with_name("templates").glob("*.html")
        for form in re.findall(r"<form.*?</form>", template.read_text(), re.DOTALL)
        if has_input.search(form) and "data-draft=" not in form
    }
    assert lacking == WITHOUT_DRAFT


@pytest.mark.parametrize(
    ("role", "variables", "status"),
    [("admin", "DAY=1\nMONTH <may>", 400), ("admin", "1DAY=1", 400), ("operator", "DYA=1", 403)],
)
def test_run_with_shows_refused_variables_again(visit, cluster, role, variables, status):
    cluster.add_job("a", command="echo $DAY")
    response = visit().sign_in(role).send("/ui/jobs/a", do="run", env=variables, on="agent1")
    html = response.body.decode()
    assert response.status == status
    assert f">{variables.replace('<', '&lt;').replace('>', '&gt;')}</textarea>" in html
    assert "<option selected>agent1</option>" in html
    assert '<small class="wrong" id="about-env">' in html


def test_a_pause_of_several_jobs_keeps_its_jobs_and_its_time_after_an_error(admin, cluster):
    for name in "ab":
        cluster.add_job(name)
    key = hidden(admin.get("/ui/jobs"), "form_key")
    response = admin.post(
        "/ui/jobs", [("pick", "a"), ("pick", "b")], form_key=key, do="pause", until="2001-01-01T10:00"
    )
    html = response.body.decode()
    assert response.status == 400
    assert re.findall(r'name="(?:pick|until)"[^>]* value="([^"]*)"', html) == ["a", "b", "2001-01-01T10:00"]
    assert "This time is in the past" in words(html)


@pytest.mark.parametrize(
    ("query", "names"),
    [("from=4", "cd"), ("from=999", "cd"), ("from=3", "d"), ("from=4&q=odd", "ac"), ("from=2&q=nothing", "")],
)
def test_a_page_beyond_the_last_job_shows_the_last_page_that_has_jobs(admin, cluster, monkeypatch, query, names):
    monkeypatch.setattr(jobs, "PAGE_JOBS", 2)
    for name in "abcd":
        cluster.add_job(name, command="odd" if name in "ac" else "even")
    url = f"/ui/jobs?sort=name&{query}"
    assert listed(admin, url) == list(names)
    assert ("No job matches" in page(admin, url)) == (not names)


@pytest.mark.parametrize("variables", ["", "DAY=1"])
@pytest.mark.parametrize(
    ("role", "machine", "error", "status"),
    [
        ("operator", "agent2", None, 403),
        ("admin", "agent2", Conflict("agents", "machine 'agent2' is offline"), 409),
        ("admin", "removed", InvalidRequest("agents", "no machine named 'removed'"), 400),
    ],
)
def test_run_with_shows_a_refused_machine_beside_its_field(visit, cluster, variables, role, machine, error, status):
    cluster.add_job("a", command="echo $DAY", tags={"role": "db"})
    browser = visit().sign_in(role)
    cluster.fails = error
    response = browser.send("/ui/jobs/a", do="run", env=variables, on=machine)
    html = response.body.decode()
    assert (response.status, re.findall(r'<small class="wrong" id="about-(\w+)">', html)) == (status, ["on"])
    assert f">{variables}</textarea>" in html
    assert f"<option selected>{machine}</option>" in html
