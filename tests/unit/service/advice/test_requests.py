"""Advice on the variables in the request of an HTTP job."""

import re
from pathlib import Path

import pytest

from meshcron.runtime.processes.launch import User
from tests.unit.service.advice.reviewed import messages

URL = "https://shop.example.org/"
JOB_RULES = Path(__file__).parents[4] / "docs/reference/job-rules.md"


def warnings(config, patch=None, **fields):
    return messages([], patch, command="", executor="http", executor_config={"url": URL} | config, **fields)


def unknown(names):
    text = f"the request has {names}, which the job does not define, so that text is sent as it is"
    return [f"{text}; correct the name, or add it to the job's variables or secrets"]


@pytest.mark.parametrize(
    "config",
    [
        {"url": URL + "?key=${API_TOKEN}"},
        {"headers": {"Authorization": "Bearer ${API_TOKEN}"}},
        {"body": '{"a": "${API_TOKEN}", "b": "${API_TOKEN}"}'},
        {"tlsRootCAsFile": "/etc/${API_TOKEN}.pem"},
    ],
)
def test_a_variable_that_the_job_lacks_is_named(config):
    assert warnings(config, env={"API_KEY": "1"}) == unknown("${API_TOKEN}")
    assert warnings(config, env={"API_TOKEN": ""}) == warnings(config, secrets=["API_TOKEN"]) == []


def test_mistyped_names_of_meshcron_are_named_together():
    assert warnings({"body": "${MESHCRON_RUN_ID} ${home}"}) == unknown("${MESHCRON_RUN_ID}, ${home}")


def test_a_parameter_needs_a_value_only_for_scheduled_runs():
    config = {"body": "${COMMIT}"}
    assert warnings(config, parameters=["COMMIT"], schedule="@manually") == []
    assert warnings(config, parameters=["COMMIT"], schedule="TZ=UTC @Manually") == []
    assert warnings(config, parameters=["COMMIT"]) == unknown("${COMMIT}")


def test_removing_a_secret_names_its_variable_but_an_unrelated_edit_does_not():
    config = {"body": "${API_TOKEN}"}
    assert (warnings(config, {"secrets": None}), warnings(config, {"retries": 1})) == (unknown("${API_TOKEN}"), [])


def test_the_variables_that_every_run_gets_are_known():
    section = JOB_RULES.read_text().partition("## Variables of a run")[2].partition("\n## ")[0]
    names = {*re.findall(r"`(MESHCRON_\w+)`", section), *User.own().environment(), "PWD"}
    assert "MESHCRON_RUN" in names
    assert warnings({"body": " ".join(f"${{{name}}}" for name in names), "expectBody": "${TEXT}"}) == []
