"""The commands show a job that its agent has failed to describe, whose computed values are null."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.cli.conftest import Reply, make_job

ERROR = "the job cannot be shown because of an internal error: RuntimeError: bug"
NULLS = dict.fromkeys(("skip_reason", "wait_reason", "waits_for", "last_run", "next", "metadata", "executor_config"))


@pytest.fixture(autouse=True, params=["shell", "http"])
def _job_with_error(agent: Any, request: pytest.FixtureRequest) -> None:
    agent.jobs["backup"] = make_job("backup", executor=request.param, error=ERROR) | NULLS


@pytest.mark.parametrize("options", [(), ("--wide",), ("--sort", "next")])
def test_ls_has_the_cause_and_no_next_run(cli: Any, terminal: Any, options: tuple[str, ...]) -> None:
    result = cli("ls", *options)
    assert (result.exit_code, result.stdout.partition(ERROR)[2].split()[0]) == (0, "?")
    assert "backup" in terminal("ls", *options)


def test_a_filter_does_not_hide_the_job(cli: Any) -> None:
    assert ERROR in cli("ls", "--status", "skipped").stdout


def test_show_has_the_cause_once(cli: Any) -> None:
    result = cli("show", "backup")
    assert (result.exit_code, result.stdout.count(ERROR)) == (0, 1)


def test_status_warns_of_a_standalone_job_that_was_not_checked(cli: Any, agent: Any) -> None:
    row = {"name": "backup", "deleted": False, "machines": ["nas"], "notes": None, "error": "RuntimeError: bug"}
    agent.will_respond("GET", "/v1/standalone", Reply(200, [row]))
    assert cli("status").stderr == "warning: backup: not checked because of an internal error: RuntimeError: bug\n"
