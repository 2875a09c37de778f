"""An error of the job form is beside its input, and in the words of the page."""

from __future__ import annotations

import re

import pytest

from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.schema.forms import job_form
from meshcron.web.job_draft import FORM, Draft
from meshcron.web.job_form_errors import by_input
from meshcron.web.widgets.job_fields import form_values
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.bad_input import BAD_FIELDS
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import errors, fields, new_form

JOB = {"name": "a", "schedule": "@daily", "command": "true"}
HTTP = {"executor": "http", "executor_config.url": "http://127.0.0.1:9/"}


@pytest.mark.parametrize(
    ("typed", "name", "error"),
    [
        ({"name": ""}, "name", 'Is missing. Try: enter one, such as "backup"'),
        ({"command": ""}, "command", 'Is missing. Try: enter one, such as "/usr/bin/uptime"'),
        ({"keep_going": "true"}, "keep_going", "Try: set “Machines at a time” too, or turn “Keep going” off"),
        ({"container": "db", "pipe_to": "cat"}, "pipe_to", "Try: select one machine under Where"),
        ({"container": "db", "limits.processes": "5"}, "limits.processes", "Try: set the limits on the container"),
        (HTTP | {"payload": "x"}, "payload", "Try: use “Body”"),
        (HTTP | {"executor_config.headers": "x"}, "executor_config.headers", "such as Content-Type: application/json"),
        ({"env": "only_if"}, "env", "'only_if' is not NAME=VALUE. Try: enter one NAME=VALUE per line"),
    ],
)
def test_an_invalid_input_is_explained_with_the_labels_of_the_form(admin: Browser, typed, name, error) -> None:
    html = admin.post("/ui/new", **new_form(admin) | JOB | typed).body.decode()
    assert {key: text[-len(error) :] for key, text in errors(html).items()} == {name: error}
    assert {key: fields(html)[key] for key in typed} == typed


@pytest.mark.parametrize(
    ("refusal", "name", "remedy"),
    [
        (InvalidRequest("secrets.KEY", "is unknown", "meshcron secret set KEY"), "secrets", "store the secret first"),
        (InvalidRequest("skip", "is unknown", "meshcron calendar set days FILE"), "skip", "add the calendar first"),
        (Conflict("standalone", "is cut off", "meshcron members rm NAME"), "standalone", "remove it under Machines"),
    ],
)
@pytest.mark.parametrize("editing", ["form", "yaml"])
def test_a_refusal_of_the_leader_names_no_command(
    admin: Browser, cluster: FakeCluster, refusal, name, remedy, editing
) -> None:
    form = fields(admin.post("/ui/new", **new_form(admin) | JOB, do=editing).body.decode())
    cluster.fails = refusal
    shown = errors(admin.post("/ui/new", **form).body.decode())
    assert [(key, f"Try: {remedy}" in text) for key, text in shown.items()] == [
        (name if editing == "form" else "yaml", True)
    ]


def test_no_error_about_a_field_names_an_option_or_a_command() -> None:
    draft = Draft(form_values(job_form(JOB)), FORM, "", "0", "0", "")
    shown = []
    for path, value in BAD_FIELDS:
        with pytest.raises(InvalidRequest) as caught:
            job_form(JOB | {path.partition(".")[0]: value})
        shown += map(str, by_input([caught.value], draft).values())
    assert [text for text in shown if re.search(r"meshcron [a-z]| --[a-z]|\bPUT\b|PATCH", text)] == []


def test_an_unknown_secret_is_named_before_the_reason(admin: Browser, cluster: FakeCluster) -> None:
    cluster.fails = InvalidRequest("secrets.KEY", "there is no such secret")
    html = admin.post("/ui/new", **new_form(admin) | JOB).body.decode()
    assert errors(html) == {"secrets": "KEY: there is no such secret."}
