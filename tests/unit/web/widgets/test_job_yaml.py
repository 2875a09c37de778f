"""The form of a job and its YAML write each other."""

from __future__ import annotations

from html import unescape

import pytest
from msgspec.structs import replace

from meshcron.service.job_metadata import SOURCE
from meshcron.service.schema.forms import job_form
from meshcron.web.widgets import job_yaml
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.samples import EVERY_FIELD
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import fields, new_form
from tests.unit.web.reading import page

EDIT = "/ui/jobs/a/edit"


def checked(browser: Browser, form: dict[str, str], **typed: str) -> dict[str, str]:
    return fields(browser.post("/ui/new", **form | typed | {"do": "check"}).body.decode())


def test_each_writes_the_other(admin: Browser) -> None:
    """The job is not whole yet. What somebody typed keeps its spelling."""
    form = checked(admin, new_form(admin), timeout="90m")
    assert (form["timeout"], form["yaml"]) == ("90m", "timeout: 1h30m\n")
    form = checked(admin, form, yaml="timeout: 2h # long\r\nnice: 3")
    assert (form["timeout"], form["yaml"]) == ("2h", "timeout: 2h # long\nnice: 3")
    form = checked(admin, form, name="a", yaml="nice: 4")
    assert (form["timeout"], form["yaml"]) == ("", "name: a\nnice: 4\n")


def test_an_export_is_pasted(admin: Browser, cluster: FakeCluster) -> None:
    text = "jobs:\n- {name: a, schedule: '@daily', command: x, shell: false}"
    assert admin.post("/ui/new", **new_form(admin) | {"yaml": text}).status == 303
    assert cluster.views["a"].job == job_form({"name": "a", "schedule": "@daily", "command": "x", "shell": False})


def test_every_field_survives() -> None:
    job = job_form(EVERY_FIELD)
    assert job_yaml.read(job_yaml.written(job), job) == job


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("name: a\ntiemout: 1h", "Line 2: tiemout: is not a key of a job"),
        ("name: a\nschedule: @daily", "Line 2: is not YAML"),
        ("name: b", "use meshcron rename"),
        ("- a\n- b", "The text must contain exactly one job"),
    ],
)
def test_wrong_yaml_comes_back(admin: Browser, cluster: FakeCluster, text: str, says: str) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"yaml": text, "retries": "2"}
    answer = admin.post(EDIT, **form)
    assert (answer.status, fields(answer.body.decode())) == (400, form)
    assert says in unescape(answer.body.decode())


def test_two_people_change_the_yaml(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT))
    cluster.add_job("a", shell=False, nice=1)
    html = admin.post(EDIT, **form | {"yaml": form["yaml"] + "nice: 5\nretries: 2"}).body.decode()
    assert "The saved value is: 1" in html
    assert admin.post(EDIT, **fields(html)).status == 303
    job = cluster.views["a"].job
    assert (job.shell, job.nice, job.retries) == (False, 5, 2)


def test_a_request_is_edited_and_copied(admin: Browser, cluster: FakeCluster) -> None:
    """It needs no command. The copy does not come from a file, so --prune leaves it alone."""
    config = {"method": "POST", "url": "http://127.0.0.1:9/", "headers": '["A: b"]', "expectCode": "200"}
    cluster.add_job("a", command="", executor="http", executor_config=config, metadata={SOURCE: "files"})
    job = replace(cluster.views["a"].job, retries=2)
    assert admin.post(EDIT, **fields(page(admin, EDIT)) | {"retries": "2"}).status == 303
    assert admin.post("/ui/new?from=a", **fields(page(admin, "/ui/new?from=a")) | {"name": "b"}).status == 303
    assert [cluster.views[name].job for name in "ab"] == [job, replace(job, name="b", metadata=None)]
