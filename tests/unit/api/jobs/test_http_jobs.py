"""Validation of HTTP jobs, whose request is checked when the job is stored."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.errors import InvalidRequest
from meshcron.service.schema import forms, http_jobs, views
from tests.unit.api.api_client import Client


def job(**config):
    body = {"name": "a", "schedule": "@daily", "executor": "http"}
    return forms.job_form(body | {"executor_config": {"url": "https://example.org"} | config})


@pytest.mark.parametrize("headers", ['["A: 1", "B: 2"]', ["A: 1", "B: 2"], {"A": 1, "B": "2"}, "A: 1\r\n\r\nB: 2"])
def test_the_api_always_shows_the_headers_of_an_http_job_as_a_json_array(headers):
    """A client may send the headers in several formats. The API returns them as a JSON array in a string, as Dkron's
    clients expect."""
    assert views.executor_config(job(headers=headers)) == {"url": "https://example.org", "headers": '["A: 1", "B: 2"]'}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("url", url) for url in ("", "example.org", "file:///a", "http://", "http://a:b", "http://[", "http://a b")),
        *(("headers", text) for text in ("[", "token", '["A: 1\\r\\nB: 2"]', "[1]")),
        ("method", "GET /"),
        ("expectCode", "2xx"),
        ("expectBody", "("),
        ("tlsNoVerifyPeer", "perhaps"),
        ("command", "true"),
    ],
)
def test_invalid_http_job_setting_is_rejected_with_field_and_hint(key, value):
    with pytest.raises(InvalidRequest) as refused:
        job(**{key: value})
    assert refused.value.field.endswith(key)
    assert refused.value.hint


@settings(derandomize=True, deadline=None)
@given(st.sampled_from(http_jobs.KEYS), st.text('[]{}"$:/\\(,20Aä \n', max_size=12))
def test_an_accepted_http_job_is_unchanged_when_it_is_read_and_saved_again(key, value):
    """The test gives arbitrary values to the settings of an HTTP job. If the job is accepted, the JSON that the API
    returns must parse to the same job."""
    try:
        stored = job(**{key: value})
    except InvalidRequest:
        return
    assert forms.job_form(json.loads(views.encode(views.definition(stored)))) == stored


@pytest.mark.parametrize(
    ("config", "fields"),
    [
        ({"url": "https://me:sesame@example.org/"}, ["url"]),
        ({"url": "https://example.org/?a=1&api_key=sesame"}, ["url"]),
        ({"headers": {"Authorization": "Bearer sesame"}}, ["headers"]),
        ({"headers": {"X-Api-Key": "sesame"}, "body": '{"password": "sesame"}'}, ["headers", "body"]),
        ({"body": "user=me&password=sesame"}, ["body"]),
        ({"url": "https://me:${PW}@example.org:8443/a@b?token=${T}&tokens=5"}, []),
        ({"headers": {"Authorization": "Bearer ${T}"}, "body": '{"password": "${PW}", "token": ""}'}, []),
    ],
)
def test_literal_password_in_an_http_job_gets_a_warning(
    admin: Client, config: dict[str, object], fields: list[str]
) -> None:
    """Every viewer can read the job. The warning names the field and does not repeat the value."""
    job = {"name": "a", "schedule": "@daily", "executor": "http", "secrets": ["PW", "T"]}
    for name in job["secrets"]:
        admin("PUT", f"/v1/secrets/{name}", {"value": "correct horse"})
    response = admin("POST", "/v1/jobs", job | {"executor_config": {"url": "https://example.org"} | config})
    assert response.status == 201
    warnings = response.json.get("warnings", [])
    assert [text.split()[0] for text in warnings] == [f"executor_config.{field}" for field in fields]
    assert all("meshcron secret set" in text and "sesame" not in text for text in warnings)


@pytest.mark.parametrize("headers", ['["", "A: 1"]', ["A: 1", " "], '["A: 1", null]'])
def test_an_empty_header_is_dropped(headers):
    assert job(headers=headers).executor_config["headers"] == '["A: 1"]'


@pytest.mark.parametrize("headers", ['[""]', "null"])
def test_empty_or_null_http_job_headers_become_an_empty_array(headers):
    """Clients written in Go encode a nil slice as null."""
    assert job(headers=headers).executor_config["headers"] == "[]"
