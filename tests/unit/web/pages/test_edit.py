"""The form of a job, new or known."""

from __future__ import annotations

import re
from html import unescape

import pytest

from meshcron.domain.commands import PutJob, RunJob
from meshcron.domain.model import Limits
from meshcron.errors import NoLeader
from meshcron.web.widgets.job_fields import typed
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.test_pages import EVIL, page, words

FIELD = re.compile(r'<input name="(\w+)" value="([^"]*)"|<textarea name="(\w+)"[^>]*>\n([^<]*)<')
CHOICE = re.compile(r'<select name="(\w+)".*?<option value="([^"]*)" selected', re.DOTALL)
HIDDEN = re.compile(r'<input type="hidden" name="(\w+)" value="([^"]*)">')


def fields(html: str) -> dict[str, str]:
    """What a browser would send of the form on a page."""
    html = html[html.index('<form class="editor"') :]
    found = {one[0] or one[2]: one[1] or one[3] for one in FIELD.findall(html)}
    return {
        key: unescape(text) for key, text in (found | dict(CHOICE.findall(html)) | dict(HIDDEN.findall(html))).items()
    }


def test_new_job(admin: Browser, cluster: FakeCluster) -> None:
    """A name, a command and a schedule are enough."""
    form = fields(page(admin, "/ui/new"))
    answer = admin.post("/ui/new", **form | {"name": "a", "command": "echo 1", "schedule": "@daily"})
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/jobs/a")
    job = cluster.views["a"].job
    assert (job.command, job.schedule, job.tags) == ("echo 1", "@daily", None)


def test_save_and_run(admin: Browser, cluster: FakeCluster) -> None:
    """The second button also runs the job once, and leads to that run."""
    form = fields(page(admin, "/ui/new")) | {"name": "a", "command": "x", "schedule": "@daily", "do": "run"}
    assert admin.post("/ui/new", **form).headers["Location"].startswith("/ui/runs/run-")
    put, run = (command for command, _ in cluster.commands)
    assert isinstance(put, PutJob)
    assert (put.if_revision, put.actor) == (0, "admin@127.0.0.1")
    assert run == RunJob(name="a", actor="admin@127.0.0.1")


def test_wrong_schedule_comes_back(admin: Browser, cluster: FakeCluster) -> None:
    """The reason stands beside the field, a caret under the letter, and nothing that was typed is lost."""
    form = fields(page(admin, "/ui/new")) | {"name": "a", "command": EVIL, "schedule": "0 60 * * *", "env": "A=1"}
    answer = admin.post("/ui/new", **form)
    html = answer.body.decode()
    assert answer.status == 400
    assert "Minute 60 is above 59. Try: 0-59" in words(html)
    assert "0 60 * * *\n  ^</pre>" in html
    assert typed(fields(html)) == typed(form)
    assert not cluster.views


def test_error_opens_the_rest_of_the_form(admin: Browser) -> None:
    """What is wrong is not hidden."""
    form = fields(page(admin, "/ui/new")) | {"name": "a", "command": "x", "schedule": "@daily", "env": "1A=2"}
    html = admin.post("/ui/new", **form).body.decode()
    assert "1A is not the name of a variable. Try: letters, digits and _" in words(html)
    assert "<details open>" in html


def test_name_that_is_taken(admin: Browser, cluster: FakeCluster) -> None:
    """A new job overwrites none."""
    cluster.add_job("a", command="old")
    form = fields(page(admin, "/ui/new")) | {"name": "a", "command": "new", "schedule": "@daily"}
    answer = admin.post("/ui/new", **form)
    assert answer.status == 412
    assert "There is a job of this name already: a" in words(answer.body.decode())
    assert cluster.views["a"].job.command == "old"


def test_edit_and_copy(admin: Browser, cluster: FakeCluster) -> None:
    """Both keep what the form does not show."""
    cluster.add_job("a", limits=Limits(processes=7), command="one\ntwo")
    html = page(admin, "/ui/jobs/a/edit")
    answer = admin.post("/ui/jobs/a/edit", **fields(html) | {"timeout": "10m"})
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/jobs/a")
    assert (cluster.views["a"].job.timeout_us, cluster.views["a"].job.limits.processes) == (600_000_000, 7)
    answer = admin.post("/ui/new?from=a", **fields(page(admin, "/ui/new?from=a")) | {"name": "b"})
    assert answer.status == 303
    assert cluster.views["b"].job.limits.processes == 7
    assert cluster.views["b"].job.command == "one\ntwo"


def test_two_people_edit_a_job(admin: Browser, cluster: FakeCluster) -> None:
    """The second one is told, sees both changes, and saves them together."""
    cluster.add_job("a", schedule="@daily")
    mine = fields(page(admin, "/ui/jobs/a/edit")) | {"schedule": "@weekly", "retries": "2"}
    cluster.add_job("a", schedule="@hourly", command="theirs")
    answer = admin.post("/ui/jobs/a/edit", **mine)
    html = answer.body.decode()
    assert answer.status == 412
    assert "Somebody else saved this job while you wrote." in words(html)
    assert "Somebody else changed this, too. The stored value is: @hourly" in words(html)
    assert cluster.views["a"].job.schedule == "@hourly"
    assert admin.post("/ui/jobs/a/edit", **fields(html)).status == 303
    job = cluster.views["a"].job
    assert (job.schedule, job.command, job.retries) == ("@weekly", "theirs", 2)


def test_a_look_is_no_consent(admin: Browser, cluster: FakeCluster) -> None:
    """Asking what it would do does not make an old form new."""
    cluster.add_job("a")
    mine = fields(page(admin, "/ui/jobs/a/edit")) | {"retries": "2"}
    cluster.add_job("a", command="theirs")
    html = admin.post("/ui/jobs/a/edit", **mine | {"do": "check"}).body.decode()
    assert admin.post("/ui/jobs/a/edit", **fields(html)).status == 412


def test_nobody_leads(admin: Browser, cluster: FakeCluster) -> None:
    """The form comes back with the reason, to be sent again."""
    cluster.add_job("a")
    form = fields(page(admin, "/ui/jobs/a/edit")) | {"retries": "2"}
    cluster.fails = NoLeader("no majority of the voters")
    answer = admin.post("/ui/jobs/a/edit", **form)
    assert answer.status == 503
    assert "No majority of the voters. Nothing that you typed is lost." in words(answer.body.decode())
    assert typed(fields(answer.body.decode())) == typed(form)


def test_preview(admin: Browser, cluster: FakeCluster) -> None:
    """When it would run, and where, before it is saved."""
    form = fields(page(admin, "/ui/new")) | {"schedule": "@daily", "tags": "role=web", "on": "one", "do": "check"}
    said = words(admin.post("/ui/new", **form).body.decode())
    assert "every day, as in a crontab 00:00 Tue 1 Jan" in said
    assert "It runs on one of agent1, agent2" in said
    said = words(admin.post("/ui/new", **form | {"tags": "role=gpu"}).body.decode())
    assert "It runs on no machine: none that is online has role=gpu" in said
    said = words(admin.post("/ui/new", **form | {"tags": "gpu"}).body.decode())
    assert "&#x27;gpu&#x27; is not a tag." in said
    assert "The tags have an error" in said
    assert not cluster.commands


def test_only_an_editor_sees_it(visit: Visit, cluster: FakeCluster) -> None:
    """An operator finds no link to the form, and no form."""
    cluster.add_job("a")
    editor, operator = visit().sign_in("editor"), visit().sign_in("operator")
    for path in ("/ui/new", "/ui/jobs/a/edit"):
        assert path in page(editor, "/ui/jobs/a")
        assert path not in page(operator, "/ui/jobs/a")
        assert operator.get(path).status == 403


@pytest.mark.parametrize("path", ["/ui/jobs/gone/edit", "/ui/new?from=gone"])
def test_unknown_job(admin: Browser, path: str) -> None:
    """A bookmark of a job that was removed."""
    assert admin.get(path).status == 404


def test_signed_out_meanwhile(admin: Browser) -> None:
    """The session has ended: the login leads back to the form."""
    form = fields(page(admin, "/ui/new"))
    admin.cookie = ""
    answer = admin.post("/ui/new", **form)
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/login?next=%2Fui%2Fnew")


def test_time_zone_of_a_new_job(visit: Visit, cluster: FakeCluster) -> None:
    """The configuration names it. A copy keeps its own."""
    cluster.add_job("a")
    browser = visit(job_timezone="Europe/Berlin").sign_in("editor")
    assert fields(page(browser, "/ui/new"))["timezone"] == "Europe/Berlin"
    for path in ("/ui/new?from=a", "/ui/jobs/a/edit"):
        assert fields(page(browser, path))["timezone"] == ""
