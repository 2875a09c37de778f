"""`run --wait --chain`: follows the runs that a run has started."""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from typing import Any

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, NO_AGENT, ApiFailure, Failure
from meshcron.cli.base.screen import Screen
from meshcron.cli.runs.executions import Execution
from meshcron.cli.runs.follow import call_across_restarts, follow
from meshcron.domain.exit_codes import last_attempts

WAIT_SECONDS = 1
"""How long one request waits for the end of the chain. The runs that have ended meanwhile are printed then."""


def follow_chain(client: Client, screen: Screen, run_id: str, *, raw: bool) -> tuple[list[Execution], int]:
    """Print the output and the result of each descendant when it has ended.

    Returns the last attempts that the caller may read, and the exit code of the chain.
    """
    path, query = url_path("runs", run_id, "result"), {"chain": "true", "wait": WAIT_SECONDS}
    executions, printed = list[Execution](), {run_id}
    with suppress(KeyboardInterrupt):
        while True:
            result = call_across_restarts(client, "GET", path, query=query).value
            if "runs" not in result:
                raise Failure("the result of the child jobs is unknown: upgrade all agents to use --chain", NO_AGENT)
            for run in result["runs"]:
                has_ended = result["over"] or run["status"] not in ("running", "skipped")  # a pause may yet end
                if has_ended and (key := run["run_id"] or run["job_name"]) not in printed:
                    printed.add(key)
                    executions += _print_run(client, screen, run, raw=raw)
            if result["over"]:
                return executions, result["exit_code"]
    raise Failure("the child jobs are still running or waiting; meshcron history shows them", INTERRUPTED)


def _print_run(client: Client, screen: Screen, run: dict[str, Any], *, raw: bool) -> list[Execution]:
    executions: list[Execution] = []
    if run["status"] != "skipped" and _may_read(client, run["run_id"]):
        executions, _ = follow(client, screen, {"name": run["job_name"]}, run["run_id"], raw=raw)
    detail = run["reason"] or (run["exit_code"] and f"exit code {run['exit_code']}")
    screen.note(f"{run['job_name']}: {run['status']}{f' ({detail})' if detail else ''}")
    return last_attempts(executions)


def _may_read(client: Client, run_id: str) -> bool:
    """A token for some jobs gets the results of their descendants, but not their output."""
    try:
        call_across_restarts(client, "GET", url_path("runs", run_id), query={"output_size_limit": 0})
    except ApiFailure as error:
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
        return False
    return True
