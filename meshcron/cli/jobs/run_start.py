"""Reports whether the run that `run` or `add --run-now` has requested starts, waits or is skipped."""

from __future__ import annotations

import time
from typing import Any

from meshcron.cli.base.client import ApiResponse, Client, url_path
from meshcron.cli.base.failures import JOB_FAILED, ApiFailure, Failure
from meshcron.cli.base.screen import Screen, reason_text
from meshcron.cli.status.state import SKIPPED
from meshcron.domain.exit_codes import exit_code
from meshcron.domain.reasons import WAITING_FOR_CHECK, WAITING_FOR_TURN, WAITING_TO_START, waiting_text
from meshcron.formats.api_constants import NO_RUN

UNDECIDED = frozenset({WAITING_TO_START, WAITING_FOR_CHECK, WAITING_FOR_TURN})
"""The reasons of an execution that may be about to start."""

DECISION_POLLS = 20
"""How often `run` looks whether a run with conditions starts or waits, before it reports the last state."""

DECISION_SECONDS = 0.1
"""The pause between two of those looks."""


def report_run_now(client: Client, screen: Screen, response: ApiResponse) -> int:
    """Report the run in the response to `?runoncreate`. Returns the exit code, or raises Failure."""
    if run_id := response.headers.get("X-Meshcron-Run"):
        return report_start(client, screen, response.value["name"], response, run_id)
    is_refused = any(text.startswith(NO_RUN) for text in response.value.get("warnings", ()))
    return JOB_FAILED if is_refused else 0  # `add` has printed that warning


def report_start(client: Client, screen: Screen, name: str, response: ApiResponse, run_id: str) -> int:
    """Say whether a new run has started, waits or was skipped. Returns the exit code."""
    executions = _decided(client, run_id)
    skipped = _skipped(executions)
    if skipped and not exit_code(executions):
        screen.line(f'"{name}" was skipped: {skipped}')
        return 0
    if skipped:
        message = f'"{name}" was skipped: {skipped}. Try: meshcron show {name}'
        if not screen.as_json:
            raise Failure(message, JOB_FAILED)
        screen.note(message)  # the job is the only JSON on stdout
        return JOB_FAILED
    has_machines = any(execution["node_name"] for execution in executions)
    if waits := (not has_machines and response.value.get("wait_reason")) or _waits(executions):
        screen.line(f'"{name}" is {waiting_text(reason_text(waits))}')
    else:
        screen.line(f'Started job "{name}". Follow its output with: meshcron output {name} -f')
    return 0


def _decided(client: Client, run_id: str) -> list[dict[str, Any]]:
    """The executions of a new run, as soon as it is clear whether it starts or waits."""
    executions: list[dict[str, Any]] = []
    for _ in range(DECISION_POLLS if run_id else 0):
        try:
            executions = client.get(url_path("runs", run_id), {"output_size_limit": 0})
        except ApiFailure:  # an ephemeral job is removed after its success
            return []
        if _waits(executions) not in UNDECIDED:
            break
        time.sleep(DECISION_SECONDS)
    return executions


def _waits(executions: list[dict[str, Any]]) -> str:
    """Why a run has started on no machine yet; "" if it has, or does not wait."""
    left = [execution for execution in executions if execution["status"] != SKIPPED]
    if not left or any(execution["status"] != "waiting" for execution in left):
        return ""
    return str(min((execution["reason"] for execution in left), key=UNDECIDED.__contains__))


def _skipped(executions: list[dict[str, Any]]) -> str:
    """Why a new run was skipped on all machines; "" if it was not."""
    if any(execution["status"] != SKIPPED for execution in executions):
        return ""
    return ", ".join(sorted({reason_text(execution["reason"]) for execution in executions}))
