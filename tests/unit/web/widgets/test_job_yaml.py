"""The fields of the job form and its YAML editor stay in sync."""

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


def previewed(browser: Browser, form: dict[str, str], **typed: str) -> dict[str, str]:
    return fields(browser.post("/ui/new", **form | typed | {"do": "check"}).body.decode())


def test_the_job_form_keeps_its_input_fields_and_its_yaml_editor_in_sync(admin: Browser) -> None:
    """A change to an input field appears in the YAML, and the other way round. The side that the user edited keeps the
    text as typed."""
    form = previewed(admin, new_form(admin), timeout="90m")
    assert (form["timeout"], form["yaml"]) == ("90m", "timeout: 1h30m\n")
    form = previewed(admin, form, yaml="timeout: 2h # long\r\nnice: 3")
    assert (form["timeout"], form["yaml"]) == ("2h", "timeout: 2h # long\nnice: 3")
    form = previewed(admin, form, name="a", yaml="nice: 4")
    assert (form["timeout"], form["yaml"]) == ("", "name: a\nnice: 4\n")


def test_a_pasted_export_creates_the_job(admin: Browser, cluster: FakeCluster) -> None:
    text = "x-exported: 6676aa4c10\njobs:\n- {name: a, schedule: '@daily', command: x, shell: false}"
    assert admin.post("/ui/new", **new_form(admin) | {"yaml": text}).status == 303
    assert cluster.views["a"].job == job_form({"name": "a", "schedule": "@daily", "command": "x", "shell": False})


def test_every_job_field_survives_a_yaml_round_trip() -> None:
    job = job_form(EVERY_FIELD)
    assert job_yaml.read(job_yaml.written(job), job) == job


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("name: a\ntiemout: 1h", "Line 2: tiemout: is not a key of a job"),
        ("name: a\nschedule: @daily", "Line 2: is not YAML"),
        ("name: a\ntags: {role: }", "Line 2: the key 'role' has no value"),
        ("name: a\nenv: {A: null}", "Line 2: env.A: has no value"),
        ("name: b", "use meshcron rename"),
        ("- a\n- b", "The text must contain exactly one job"),
    ],
)
def test_invalid_yaml_is_explained_and_stays_in_the_form(
    admin: Browser, cluster: FakeCluster, text: str, error: str
) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"yaml": text, "retries": "2"}
    response = admin.post(EDIT, **form)
    assert (response.status, fields(response.body.decode())) == (400, form)
    assert error in unescape(response.body.decode())


def test_a_yaml_edit_is_merged_with_a_concurrent_change(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT))
    cluster.add_job("a", shell=False, nice=1)
    html = admin.post(EDIT, **form | {"yaml": form["yaml"] + "nice: 5\nretries: 2"}).body.decode()
    assert "The saved value is: 1" in html
    assert admin.post(EDIT, **fields(html)).status == 303
    job = cluster.views["a"].job
    assert (job.shell, job.nice, job.retries) == (False, 5, 2)


def test_an_http_job_can_be_edited_and_copied(admin: Browser, cluster: FakeCluster) -> None:
    """An HTTP job needs no command. A copy drops the metadata that says where the original came from, so that `apply
    --prune` does not delete the copy."""
    config = {"method": "POST", "url": "http://127.0.0.1:9/", "headers": '["A: b"]', "expectCode": "200"}
    cluster.add_job("a", command="", executor="http", executor_config=config, metadata={SOURCE: "files"})
    job = replace(cluster.views["a"].job, retries=2)
    assert admin.post(EDIT, **fields(page(admin, EDIT)) | {"retries": "2"}).status == 303
    assert admin.post("/ui/new?from=a", **fields(page(admin, "/ui/new?from=a")) | {"name": "b"}).status == 303
    assert [cluster.views[name].job for name in "ab"] == [job, replace(job, name="b", metadata=None)]
