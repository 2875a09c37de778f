"""No request compiles a job's pattern, so none can search with it either."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.service.schema import forms

WIDE = "(?i)" + "[ -\uffee]" * 200
ENDLESS = "(|)" * 100 + "(?!)"
JOB = {"name": "a", "schedule": "@daily", "executor": "http"}


@pytest.mark.parametrize("pattern", [WIDE, ENDLESS], ids=["wide", "endless"])
def test_a_job_is_saved_without_compiling_its_patterns(admin, monkeypatch, pattern):
    compile_code = re._compiler._code

    def refusing(tree, flags):
        assert tree.state.groups < 100 > len(tree), "the job's pattern was compiled"
        return compile_code(tree, flags)

    monkeypatch.setattr(re._compiler, "_code", refusing)
    job = JOB | {"fail_on_output": pattern, "executor_config": {"url": "https://example.org", "expectBody": pattern}}
    requests = [
        ("POST", "/v1/jobs?hints=true", job),
        ("PUT", "/v1/jobs/b", job | {"name": "b"}),
        ("PATCH", "/v1/jobs/a", {"fail_on_output": pattern + "x"}),
        ("POST", "/v1/apply", {"jobs": [job | {"name": "c"}]}),
        ("POST", "/v1/restore", [job | {"name": "d"}]),
    ]
    assert [admin(*request).status for request in requests] == [201, 201, 200, 200, 200]


def test_a_stored_job_stays_editable_if_its_pattern_matches_every_line():
    stored = replace(forms.job_form({"name": "a", "schedule": "@daily", "command": "true"}), fail_on_output="x|")
    assert forms.job_patch({"retries": 1}, stored) == replace(stored, retries=1)
