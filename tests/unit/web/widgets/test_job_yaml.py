"""The user edits either the inputs of the job form or its YAML, and switches between them."""

from __future__ import annotations

from html import unescape

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SOURCE
from meshcron.service.schema.forms import job_form
from meshcron.web.widgets import job_yaml
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.samples import EVERY_FIELD
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import errors, fields, new_form
from tests.unit.web.reading import page

EDIT = "/ui/jobs/a/edit"


def pressed(browser: Browser, form: dict[str, str], do: str, path: str = "/ui/new", **typed: str) -> dict[str, str]:
    return fields(browser.post(path, **form | typed, do=do).body.decode())


def test_each_side_of_the_job_form_takes_over_what_was_entered_on_the_other(admin: Browser) -> None:
    form = pressed(admin, new_form(admin), "yaml", timeout="90m")
    assert (form["editing"], form["yaml"]) == ("yaml", "timeout: 1h30m\n")
    form = pressed(admin, form, "form", yaml="nice: 3")
    assert (form["editing"], form["timeout"], form["nice"]) == ("form", "", "3")
    assert pressed(admin, form, "yaml", name="a")["yaml"] == "name: a\nnice: 3\n"


def test_the_text_of_the_yaml_stays_unless_the_inputs_have_changed_the_job(admin: Browser) -> None:
    text = "timeout: 120m # long\n\nenv: {B: x, A: y}"
    form = pressed(admin, pressed(admin, new_form(admin), "yaml"), "form", yaml=text)
    assert pressed(admin, form, "yaml")["yaml"] == text
    assert pressed(admin, pressed(admin, form, "check", nice="1"), "yaml", nice="")["yaml"] == text


@pytest.mark.parametrize(
    ("name", "first", "second", "expected"),
    [
        ("env", "TARGET=/srv\nDAYS=3", "TARGET=/srv\nDAYS=30", {"TARGET": "/srv", "DAYS": "30"}),
        ("metadata", "team=a\ncost=1", "team=a", {"team": "a"}),
        ("tags", "zone=a role=d", "zone=a role=db", {"zone": "a", "role": "db"}),
        ("secrets", "TOKEN, KEY", "TOKEN", {"TOKEN": "variable"}),
    ],
)
def test_a_preview_does_not_undo_later_input(admin: Browser, cluster: FakeCluster, name, first, second, expected):
    form = new_form(admin) | {"name": "a", "schedule": "@daily", "command": "x", name: first}
    assert admin.post("/ui/new", **pressed(admin, form, "check") | {name: second}).status == 303
    assert getattr(cluster.views["a"].job, name) == expected


@pytest.mark.parametrize(
    ("editing", "other", "typed"), [("form", "yaml", {"env": "no value"}), ("yaml", "form", {"yaml": "nice: ["})]
)
def test_invalid_input_keeps_the_user_on_its_side(admin: Browser, editing, other, typed) -> None:
    form = pressed(admin, new_form(admin), editing) | typed
    html = admin.post("/ui/new", **form, do=other).body.decode()
    assert (fields(html), errors(html).keys()) == (form, typed.keys())


def test_an_emptied_yaml_does_not_bring_back_the_stored_job(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a", env={"ONLY_IN_YAML": "1\n2"})
    form = pressed(admin, fields(page(admin, EDIT)), "form", EDIT, editing="yaml", yaml="")
    assert admin.post(EDIT, **form | {"schedule": "@daily", "command": "x"}).status == 303
    assert cluster.views["a"].job.env is None


def test_a_new_job_in_yaml_without_tags_asks_where_it_runs(admin: Browser, cluster: FakeCluster) -> None:
    text = "name: a # mine\nschedule: '@daily'\ncommand: x"
    html = admin.post(
        "/ui/new", **pressed(admin, fields(page(admin, "/ui/new")), "yaml") | {"yaml": text}
    ).body.decode()
    form = fields(html)
    assert (errors(html), form["editing"], form["yaml"]) == ({"where": "Choose where the job runs."}, "form", text)
    assert admin.post("/ui/new", **form | {"where": "all"}).status == 303
    assert cluster.views["a"].job.command == "x"


@pytest.mark.parametrize(("side", "expected"), [("form", {"retries": 2}), ("yaml", {"nice": 5})])
def test_a_form_that_does_not_name_its_edited_side_is_saved_only_after_a_choice(
    admin: Browser, cluster: FakeCluster, side, expected
) -> None:
    job = cluster.add_job("a").job
    form = {
        name: text for name, text in fields(page(admin, EDIT)).items() if name not in {"editing", "uid", "original"}
    }
    form |= {"retries": "2", "yaml": form["yaml"] + "nice: 5"}
    response = admin.post(EDIT, **form)
    again = fields(response.body.decode())
    assert (response.status, {name: again[name] for name in form}) == (409, form)
    assert (admin.post(EDIT, **again).status, cluster.views["a"].job) == (409, job)
    assert admin.post(EDIT, **pressed(admin, again, side, EDIT)).status == 303
    assert cluster.views["a"].job == replace(job, **expected)


def test_without_its_original_a_form_reports_each_difference_from_a_newer_job(
    admin: Browser, cluster: FakeCluster
) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"original": "", "retries": "2"}
    cluster.add_job("a", nice=1)
    assert errors(admin.post(EDIT, **form).body.decode()).keys() == {"retries", "nice"}


def test_a_pasted_export_creates_the_job(admin: Browser, cluster: FakeCluster) -> None:
    text = "x-exported: 6676aa4c10\njobs:\n- {name: a, schedule: '@daily', command: x, shell: false}"
    assert admin.post("/ui/new", **new_form(admin) | {"editing": "yaml", "yaml": text}).status == 303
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
        ("name: b", "use Rename on its page"),
        ("- a\n- b", "The text must contain exactly one job"),
    ],
)
def test_invalid_yaml_is_explained_and_stays_in_the_form(
    admin: Browser, cluster: FakeCluster, text: str, error: str
) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"editing": "yaml", "yaml": text}
    response = admin.post(EDIT, **form)
    assert (response.status, fields(response.body.decode())) == (400, form)
    assert error in unescape(response.body.decode())


def test_a_yaml_edit_is_merged_with_a_concurrent_change(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT))
    cluster.add_job("a", shell=False, nice=1)
    html = admin.post(EDIT, **form | {"editing": "yaml", "yaml": form["yaml"] + "nice: 5\nretries: 2"}).body.decode()
    assert "The saved value is: nice=1" in html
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
