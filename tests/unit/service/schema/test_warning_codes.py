"""`warning_exit_codes`: the combinations that are refused."""

import pytest

from meshcron.core.runner.specs import check_of, spec_of
from meshcron.errors import InvalidRequest
from meshcron.service.advice.warning_codes import misleading_warning_codes
from meshcron.service.schema import forms

JOB = {"name": "sync", "schedule": "@daily", "command": "rsync", "warning_exit_codes": [24]}


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"executor": "http", "command": "", "executor_config": {"url": "http://db.example/"}}, "for an HTTP job"),
        ({"container": "db", "pipe_to": "cat", "tags": {"meshcron.host": "nas"}}, "with pipe_to"),
        ({"reboots": True}, "with reboots"),
        ({"success_exit_codes": [0, 24]}, "has 24, which is also a success code"),
        ({"warning_exit_codes": [24, 127]}, "has 127, which means that the command did not start"),
        ({"warning_exit_codes": [125], "container": "db"}, "has 125, which means that the command did not start"),
    ],
)
def test_a_warning_code_that_could_hide_a_failure_is_refused(fields, why):
    with pytest.raises(InvalidRequest, match=f"warning_exit_codes.*{why}"):
        forms.job_form(JOB | fields)


@pytest.mark.parametrize(
    "fields", [{"container": "db"}, {"fail_on_output": "ERROR"}, {"executor": "monitor", "command": ""}]
)
def test_other_options_accept_a_warning_code(fields):
    assert forms.job_form(JOB | fields).warning_exit_codes == (24,)


def test_the_agent_gets_the_codes_as_success_codes_but_not_for_the_check():
    job = forms.job_form(JOB | {"only_if": "true"})
    assert (spec_of(job, 1, 1).success_exit_codes, check_of(job, 1, 1).success_exit_codes) == ((0, 24), (0,))


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"warning_exit_codes": [1, 24]}, "the warning code 1 can hide a failure"),
        ({"warning_exit_codes": [137]}, "the warning code 137 usually means"),
        ({"success_exit_codes": [2]}, "the exit code 0 is a failure"),
        ({"command": "/usr/bin/rsync -a /a /b && touch /done"}, "after a warning of rsync"),
        ({"command": "restic unlock && restic -r /r backup /a && restic forget"}, "after a warning of restic"),
        ({"command": "cd /srv/rsync && rsync -a . /b"}, ""),
        ({"command": "restic unlock && restic backup /a; code=$?"}, ""),
        ({"command": "rsync -a /a /b && touch /done", "warning_exit_codes": []}, ""),
    ],
)
def test_warning_codes_that_can_mislead_get_advice(fields, text):
    found = [one.text[: len(text)] for one in misleading_warning_codes(forms.job_form(JOB | fields))]
    assert found == ([text] if text else [])
