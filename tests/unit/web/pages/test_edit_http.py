"""Http jobs in the job form."""

from __future__ import annotations

import pytest

from meshcron.service.schema.http_jobs import KEYS
from tests.unit.web.job_form import fields, new_form
from tests.unit.web.reading import EVIL, page

URL = "http://127.0.0.1:9/"
NEW = {"name": "a", "schedule": "@daily", "executor": "http"}


def inputs(**values):
    """Form values, with the members of the request under their full keys."""
    return {f"executor_config.{key}" if key in KEYS else key: value for key, value in values.items()}


def edit(admin, **changes):
    assert admin.post("/ui/jobs/a/edit", **fields(page(admin, "/ui/jobs/a/edit")) | inputs(**changes)).status == 303


@pytest.mark.parametrize("is_previewed", [False, True])
def test_the_form_creates_an_http_job(admin, cluster, is_previewed):
    """The user types a shell command, and then switches the form to an HTTP request. The command is discarded. A
    preview before the URL is entered shows no error."""
    form = new_form(admin) | NEW | inputs(command="curl", method="PUT", headers="A: b\r\nC: d")
    if is_previewed:
        html = admin.post("/ui/new", **form, do="check").body.decode()
        assert 'aria-invalid="true"' not in html
        form = fields(html)
    assert admin.post("/ui/new", **form | inputs(url=URL, body=f" {EVIL}\r\n", expectCode="204")).status == 303
    job = cluster.views["a"].job
    config = {"url": URL, "method": "PUT", "headers": '["A: b", "C: d"]', "body": f" {EVIL}\n", "expectCode": "204"}
    assert (job.executor, job.command, job.executor_config) == ("http", "", config)
    assert fields(page(admin, "/ui/jobs/a/edit"))["executor_config.body"] == config["body"]


def test_an_edit_keeps_the_untouched_keys_of_executor_config(admin, cluster):
    config = {"url": URL, "body": "a\r\nb", "headers": '["A: b"]', "tlsRootCAsFile": "/ca.pem"}
    cluster.add_job("a", command="", executor="http", executor_config=config, timeout_us=10**6)
    edit(admin, headers="", method="POST", timeout="")
    job = cluster.views["a"].job
    assert job.executor_config == {"url": URL, "body": "a\r\nb", "method": "POST", "tlsRootCAsFile": "/ca.pem"}
    assert job.timeout_us == 0


def test_switching_the_executor_discards_the_old_command_or_request(admin, cluster):
    cluster.add_job("a", command="true")
    edit(admin, executor="http", url=URL)
    assert cluster.views["a"].job.action == f"GET {URL}"
    edit(admin, executor="shell", command="date")
    job = cluster.views["a"].job
    assert (job.executor, job.command, job.executor_config) == ("shell", "date", None)


@pytest.mark.parametrize(
    ("field", "text", "error"),
    [
        ("url", "", "Is missing"),
        ("url", "example.org", "Is not an address"),
        ("headers", "A=b", "Header 1 is not of the form"),
        ("expectBody", "(", "Is not a regular expression"),
    ],
)
def test_the_http_job_form_shows_an_error_next_to_the_invalid_field(admin, cluster, field, text, error):
    response = admin.post("/ui/new", **new_form(admin) | NEW | inputs(**{"url": URL, field: text}))
    html = response.body.decode()
    assert (response.status, fields(html)[f"executor_config.{field}"], cluster.views) == (400, text, {})
    assert f'id="about-executor_config.{field}" class="wrong">{error}' in html


@pytest.mark.parametrize(
    ("typed", "method"), [({"body": "x"}, "POST"), ({"body": "x", "method": "GET"}, "GET"), ({}, "GET")]
)
def test_a_request_with_a_body_is_a_post_unless_it_names_a_method(admin, cluster, typed, method):
    assert admin.post("/ui/new", **new_form(admin) | NEW | inputs(url=URL, **typed)).status == 303
    assert cluster.views["a"].job.action == f"{method} {URL}"


def test_a_stored_get_with_a_body_is_shown_as_a_get_and_stays_one(admin, cluster):
    cluster.add_job("a", command="", executor="http", executor_config={"url": URL, "body": "x"})
    assert fields(page(admin, "/ui/jobs/a/edit"))["executor_config.method"] == "GET"
    edit(admin, body="y")
    assert cluster.views["a"].job.executor_config == {"url": URL, "body": "y"}


def test_a_job_that_becomes_an_http_job_keeps_nothing_that_the_form_hides(admin, cluster):
    shell = {"container": "db", "pipe_to": "cat", "tags": {"meshcron.host": "agent1"}}
    cluster.add_job("a", executor_config={"method": "DELETE"}, **shell)
    edit(admin, executor="http", url=URL, container="")
    assert (cluster.views["a"].job.executor_config, cluster.views["a"].job.pipe_to) == ({"url": URL}, "")
