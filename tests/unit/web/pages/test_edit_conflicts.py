"""The job form after another user has changed, renamed or deleted its job."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.domain.notices import NotifyRule
from tests.unit.api.api_client import HttpResponse
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import errors, fields
from tests.unit.web.reading import page, words

EDIT = "/ui/jobs/a/edit"
CLASH = "Another user changed this field too. The saved value is: "
VARIABLE = "variable"


def http_job(*headers: str) -> dict[str, Any]:
    config = {"url": "http://127.0.0.1:9/", "headers": json.dumps(headers)}
    return {"executor": "http", "command": "", "executor_config": config}


def rename(admin: Browser) -> None:
    assert admin.send("/ui/jobs/a/rename", new_name="b").status == 303


def delete(admin: Browser) -> None:
    assert admin.send("/ui/jobs/a", do="delete").status == 303


def passed_on(admin: Browser, form: dict[str, str], url: str) -> HttpResponse:
    """Saves the form, which the browser must send again to `url`."""
    response = admin.post(EDIT, **form)
    assert (response.status, response.headers["Location"]) == (307, url)
    return admin.post(url, **form)


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("original", "typed", "theirs", "expected"),
    [
        ({}, {"env": "B=2"}, {"env": {"A": "1"}}, {"env": {"A": "1", "B": "2"}}),
        ({"env": {"A": "1"}}, {"env": ""}, {"env": {"A": "1", "B": "1\n2"}}, {"env": {"B": "1\n2"}}),
        ({"env": {"A": "1"}}, {"env": "A=1\nB=2"}, {}, {"env": {"B": "2"}}),
        ({}, {"secrets": "B"}, {"secrets": {"A": "file"}}, {"secrets": {"A": "file", "B": VARIABLE}}),
        ({}, {"tags": "b=2"}, {"tags": {"a": "1"}}, {"tags": {"a": "1", "b": "2"}}),
        ({}, {"metadata": "b=2"}, {"metadata": {"a": "1"}}, {"metadata": {"a": "1", "b": "2"}}),
        ({"needs": ("x", "y")}, {"needs": "y\nz"}, {"needs": ("x", "y", "w")}, {"needs": ("y", "w", "z")}),
        ({"needs": ("x",)}, {"nice": "1"}, {"needs": ("y",)}, {"nice": 1}),
        ({}, {"notify.after": "2"}, {"notify": NotifyRule(to=())}, {"notify": NotifyRule(to=(), after=2)}),
        (http_job(), {"executor_config.headers": "B: 2"}, http_job("A: 1"), http_job("A: 1", "B: 2")),
    ],
)
def test_the_entries_of_two_users_merge(
    admin: Browser, cluster: FakeCluster, original, typed, theirs, expected
) -> None:
    cluster.add_job("a", **original)
    form = fields(page(admin, EDIT)) | typed
    saved = cluster.add_job("a", **theirs).job
    response = admin.post(EDIT, **form)
    html = response.body.decode()
    assert (response.status, errors(html), cluster.views["a"].job) == (412, {}, saved)
    assert admin.post(EDIT, **fields(html)).status == 303
    assert cluster.views["a"].job == replace(saved, **expected)


def test_a_conflict_names_only_the_entries_that_both_users_changed(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a", env={"A": "1", "B": "1", "C": "1"}, nice=1)
    form = fields(page(admin, EDIT)) | {"env": "A=2\nB=2\nC=1", "nice": "2"}
    cluster.add_job("a", env={"A": "3", "C": "3"})
    html = admin.post(EDIT, **form).body.decode()
    assert errors(html) == {"env": f"{CLASH}A=3, no B", "nice": f"{CLASH}the default"}
    assert set(fields(html)["env"].split()) == {"A=2", "B=2", "C=3"}


def test_incompatible_changes_are_shown_together_in_the_yaml(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"env": "KEY=1"}
    cluster.add_job("a", secrets={"KEY": VARIABLE})
    html = admin.post(EDIT, **form).body.decode()
    form = fields(html)
    assert (form["editing"], "env.KEY: has the name of a secret" in errors(html)["yaml"]) == ("yaml", True)
    assert admin.post(EDIT, **form | {"yaml": form["yaml"].replace("KEY: variable", "OTHER: variable")}).status == 303
    assert (cluster.views["a"].job.env, cluster.views["a"].job.secrets) == ({"KEY": "1"}, {"OTHER": VARIABLE})


def test_invalid_input_postpones_the_merge_but_does_not_skip_it(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"env": "B"}
    cluster.add_job("a", env={"A": "1"})
    form = fields(admin.post(EDIT, **form).body.decode())
    assert form["env"] == "B"
    assert fields(admin.post(EDIT, **form | {"env": "B=2"}).body.decode())["env"] == "A=1\nB=2"


@pytest.mark.parametrize("editing", ["form", "yaml"])
@pytest.mark.parametrize("is_name_reused", [False, True])
def test_the_form_follows_a_renamed_job(admin: Browser, cluster: FakeCluster, editing, is_name_reused) -> None:
    job = cluster.add_job("a").job
    form = fields(page(admin, EDIT))
    form |= {"nice": "2"} if editing == "form" else {"editing": editing, "yaml": form["yaml"] + "nice: 2"}
    rename(admin)
    others = [cluster.add_job("a", command="other").job] if is_name_reused else []
    html = passed_on(admin, form, "/ui/jobs/b/edit").body.decode()
    assert "Another user renamed this job to b while you were editing it." in words(html)
    assert (errors(html), fields(html)["editing"]) == ({}, editing)
    assert admin.post("/ui/jobs/b/edit", **fields(html)).status == 303
    assert [view.job for view in cluster.views.values()] == [replace(job, name="b", nice=2), *others]


@pytest.mark.parametrize("editing", ["form", "yaml"])
def test_the_form_of_a_deleted_job_can_create_it_again(admin: Browser, cluster: FakeCluster, editing) -> None:
    job = cluster.add_job("a", env={"ONLY_IN_YAML": "1\n2"}).job
    form = fields(page(admin, EDIT))
    form |= {"nice": "2"} if editing == "form" else {"editing": editing, "yaml": form["yaml"] + "nice: 2"}
    delete(admin)
    response = passed_on(admin, form, "/ui/new")
    assert (response.status, cluster.views) == (409, {})
    assert "This job was deleted while you were editing it." in words(response.body.decode())
    assert admin.post("/ui/new", **fields(response.body.decode())).status == 303
    assert cluster.views["a"].job == replace(job, nice=2)


def test_the_form_of_a_deleted_job_does_not_replace_its_successor(admin: Browser, cluster: FakeCluster) -> None:
    """Both jobs have the same name and revision."""
    cluster.add_job("a")
    form = fields(page(admin, EDIT)) | {"nice": "2"}
    delete(admin)
    successor = cluster.add_job("a", command="other").job
    html = admin.post("/ui/new", **fields(passed_on(admin, form, "/ui/new").body.decode())).body.decode()
    assert (errors(html), fields(html)["nice"]) == ({"name": "A job with this name already exists: a"}, "2")
    assert cluster.views["a"].job == successor


def test_a_copy_can_be_saved_after_its_original_was_deleted(admin: Browser, cluster: FakeCluster) -> None:
    job = cluster.add_job("a", env={"ONLY_IN_YAML": "1\n2"}).job
    form = fields(page(admin, "/ui/new?from=a")) | {"name": "copy"}
    delete(admin)
    assert admin.post("/ui/new?from=a", **form).status == 303
    assert cluster.views["copy"].job == replace(job, name="copy")
