"""Validation of jobs that run in a container, and the Spec that their machine receives."""

from typing import Any

import pytest

from meshcron.core.runner.specs import check_of, spec_of
from meshcron.errors import InvalidRequest
from meshcron.service.schema import forms

JOB = {"name": "dump", "schedule": "@daily", "command": "pg_dumpall"}


@pytest.mark.parametrize(
    ("fields", "key"),
    [
        ({"executor": "http", "command": "", "executor_config": {"url": "http://db.example/"}}, "executor"),
        ({"command": "#!/bin/bash\ntrue"}, "command"),
        ({"secrets": {"A": "variable", "KEY": "file"}}, "secrets.KEY"),
        ({"cwd": "data"}, "cwd"),
        ({"umask": "022"}, "umask"),
        ({"nice": 5}, "nice"),
        ({"limits": {"memory": "1GiB"}}, "limits"),
        ({"executor_config": {"mem_limit": "1GB"}}, "limits"),
        ({"reboots": True}, "reboots"),
        ({"standalone": True}, "standalone"),
        ({"env": {"A": "b\nC=d"}}, "env.A"),
        ({"env": {"A": "b\r"}}, "env.A"),
    ],
)
def test_option_that_cannot_apply_in_a_container_is_refused(fields: dict[str, Any], key: str) -> None:
    forms.job_form(JOB | fields)
    with pytest.raises(InvalidRequest, match=f"^{key}.* a container: "):
        forms.job_form(JOB | fields | {"container": "db"})


@pytest.mark.parametrize(
    ("fields", "must_stop"),
    [
        ({"concurrency": "forbid"}, False),
        ({"timeout": "1m"}, True),
        ({"lock": "db"}, True),
        ({"concurrency": "replace"}, True),
    ],
)
def test_a_container_job_with_a_timeout_lock_or_replace_policy_must_be_stoppable(
    fields: dict[str, Any], must_stop: bool
) -> None:
    """These options rely on stopping the job's process inside the container. So the order for such a job has the
    `must_stop` flag."""
    # The job's `only_if` check also runs in the container, but has no such flag. A job without a container never has
    # it.
    job = forms.job_form(JOB | fields | {"container": "db", "only_if": "pg_isready"}, is_restore=True)
    specs = spec_of(job, 1, 1), check_of(job, 1, 1), spec_of(forms.job_form(JOB | fields), 1, 1)
    assert [(spec.container, spec.must_stop) for spec in specs] == [("db", must_stop), ("db", False), ("", False)]


@pytest.mark.parametrize("name", ["/db", "shop/", "shop/db/1", "-shop/db", "shop/d b", "shop/db\n"])
def test_malformed_container_name_is_refused(name: str) -> None:
    with pytest.raises(InvalidRequest, match=r"^container"):
        forms.job_form(JOB | {"container": name})


PINNED = {"container": "db", "tags": {"meshcron.host": "nas"}}


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"tags": PINNED["tags"]}, "needs a container"),
        ({"container": "db"}, "needs one machine"),
        ({"container": "db", "tags": {"role": "db:1"}}, "needs one machine"),
    ],
)
def test_the_pipe_to_option_is_allowed_only_for_a_container_job_on_a_fixed_machine(
    fields: dict[str, Any], why: str
) -> None:
    with pytest.raises(InvalidRequest, match=f"^pipe_to.*{why}"):
        forms.job_form(JOB | fields | {"pipe_to": "gzip"})


def test_pipe_to_cannot_be_combined_with_fail_on_output() -> None:
    with pytest.raises(InvalidRequest, match=r"^fail_on_output.*not possible with pipe_to"):
        forms.job_form(JOB | PINNED | {"pipe_to": "gzip", "fail_on_output": "ERROR"})


def test_the_pipe_to_option_gets_the_output_of_the_command_but_not_of_its_precondition() -> None:
    job = forms.job_form(JOB | PINNED | {"pipe_to": "gzip", "only_if": "pg_isready"})
    assert (spec_of(job, 1, 1).pipe_to, check_of(job, 1, 1).pipe_to) == ("gzip", "")


@pytest.mark.parametrize("user", ["1000:1000", "app:staff"])
def test_a_user_with_a_group_needs_a_container(user: str) -> None:
    assert forms.job_form(JOB | PINNED | {"run_as_user": user}).run_as_user == user
    with pytest.raises(InvalidRequest, match=r"^run_as_user.*is not the name of a user"):
        forms.job_form(JOB | {"run_as_user": user})
