"""Finds the run or the job that an ID on the command line refers to."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime, timedelta
from http import HTTPStatus
from typing import Any

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NOT_FOUND, USAGE, ApiFailure, Failure
from meshcron.cli.jobs.jobs import find_job, get_job
from meshcron.domain.moments import moment_of

EXECUTION_ID = re.compile(r"\d{10,21}-.+")
"""The form of an execution's id: its second, its number and its agent."""

RUN_ID = re.compile(r"\d{1,18}-.+")
"""The form of a run's id, which begins with its job's uid. Since 2001, an execution's id has more digits."""

INDEX_DIGITS = 9
"""The digits of an execution's id that follow its second."""

SEARCHED_MAX = 1000
"""How many executions are searched for an ID."""


def is_id_alone(client: Client, name: str, execution_id: str | None) -> bool:
    """Whether the only argument is the ID of an execution instead of the name of a job."""
    return not execution_id and bool(EXECUTION_ID.fullmatch(name)) and find_job(client, name) is None


def named_run(client: Client, name: str, given_id: str | None) -> list[dict[str, Any]] | None:
    """The executions of the run that the arguments `JOB RUN_ID` or `RUN_ID` name; None if they name no run.

    A queued run has no executions yet. Raises Failure if the run belongs to another job.
    """
    run_id = given_id or name
    if not RUN_ID.fullmatch(run_id) or (not given_id and find_job(client, name) is not None):
        return None
    try:
        run: list[dict[str, Any]] = client.get(url_path("runs", run_id), {"output_size_limit": 0})
    except ApiFailure as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return None
    if given_id and not (run[0]["job_name"] == name if run else _is_open_run_of(client, name, run_id)):
        raise Failure(f'{run_id} is not a run of "{name}". Check the name, or give only the ID', NOT_FOUND)
    return run


def run_to_repeat(client: Client, name: str, given_id: str) -> str:
    """The ID of a job's run, given that ID or the ID of one of its executions. Raises Failure."""
    try:
        if named_run(client, name, given_id) is not None:
            return given_id
        return str(client.get(url_path("executions", name, given_id), {"output_size_limit": 0})["run_id"])
    except Failure as error:
        if error.exit_code != NOT_FOUND:
            raise
    get_job(client, name)
    remedy = f'"meshcron history {name} --wide" lists the IDs. If it was pruned, use --as-of TIME'
    raise Failure(f'"{name}" has no run {given_id}; {remedy}', NOT_FOUND)


def _is_open_run_of(client: Client, name: str, run_id: str) -> bool:
    return any(run["run_id"] == run_id for run in client.get(url_path("jobs", name, "runs")))


def job_of_any(client: Client, execution_id: str) -> str:
    """The name of the job that has an execution with this id. Raises Failure unless exactly one job has it."""
    names: list[str] = []
    with suppress(ValueError, OverflowError):  # its digits are not a time
        due = moment_of(int(execution_id.partition("-")[0][:-INDEX_DIGITS]))
        names = sorted(_jobs_with(client, execution_id, due.isoformat()))
    if len(names) > 1:
        message = f"the jobs {', '.join(names)} each have an execution {execution_id}"
        raise Failure(f"{message}. Try: meshcron output JOB {execution_id}", USAGE)
    if not names:
        raise Failure(f"found no execution {execution_id}. Try: meshcron output JOB {execution_id}", NOT_FOUND)
    return names[0]


def job_of_open(client: Client, execution_id: str) -> str:
    """The name of the job whose execution runs under an id. Raises Failure unless exactly one job has it."""
    running: list[dict[str, Any]] = client.get(url_path("busy"), {"output_size_limit": 0})
    if not any(execution["id"] == execution_id for execution in running):  # the list lacks the executions that wait
        running = client.get(url_path("history"), {"status": "waiting", "_end": SEARCHED_MAX, "output_size_limit": 0})
    names = {str(execution["job_name"]) for execution in running if execution["id"] == execution_id}
    if names:  # jobs that were due together share the id, and the one that was meant may have ended
        due = next(execution["scheduled_at"] for execution in running if execution["id"] == execution_id)
        names |= _jobs_with(client, execution_id, due)
    if len(names) > 1:
        message = f"the jobs {', '.join(sorted(names))} each have an execution {execution_id}; nothing was killed"
        raise Failure(f"{message}. Try: meshcron kill JOB {execution_id}", USAGE)
    if names:
        return names.pop()
    raise Failure(f'no execution {execution_id} is running; "meshcron history" lists past runs', NOT_FOUND)


def _jobs_with(client: Client, execution_id: str, due: str) -> set[str]:
    query: dict[str, str | int] = {
        "since": due,
        "until": _second_after(due),
        "_end": SEARCHED_MAX,
        "output_size_limit": 0,
    }
    return {
        str(execution["job_name"])
        for execution in client.get(url_path("history"), query)
        if execution["id"] == execution_id
    }


def _second_after(time_text: str) -> str:
    return (datetime.fromisoformat(time_text) + timedelta(seconds=1)).isoformat()
