"""The exit code of a run, as `meshcron run --wait` and the API report it. Both pass executions as JSON objects."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from meshcron.domain import results
from meshcron.domain.reasons import NOT_NEEDED, PARENT_NOT_NEEDED, ROLLOUT_FAILED

JOB_FAILED = 1
TIMED_OUT = 124
"""The exit code that coreutils' timeout(1) uses."""
SIGNAL_BASE = 128
"""A process ended by signal n is code 128 + n, by shell convention."""


def attempt_of(execution: Mapping[str, Any]) -> results.Attempt:
    """An execution of a run that needs each of its machines, as all runs do that the command line starts."""
    is_gap = results.is_left_out(execution["status"], execution["attempt"], execution["reason"])
    return results.Attempt(execution["attempt"], execution["node_name"], execution["status"], is_gap)


def last_attempts[Json: Mapping[str, Any]](executions: Iterable[Json]) -> list[Json]:
    """The executions that no retry has replaced."""
    return results.last_attempts(executions, attempt_of)


def first_failure[Json: Mapping[str, Any]](attempts: Iterable[Json]) -> Json | None:
    """The first of the last attempts whose code is not 0. The machines that a failed rollout skipped come last."""
    causes = sorted(attempts, key=lambda attempt: attempt["reason"].startswith(ROLLOUT_FAILED))
    return next((attempt for attempt in causes if _code(attempt)), None)


def result_of[Json: Mapping[str, Any]](
    executions: Iterable[Json], as_attempt: Callable[[Json], results.Attempt]
) -> tuple[str, int]:
    """The status and the exit code of a run, given all its executions. There must be at least one."""
    deciding = results.decisive(executions, as_attempt)
    status = results.worst(execution["status"] for execution in deciding)
    failure = first_failure(execution for execution in deciding if execution["status"] == status)
    return status, _code(failure) if failure else 0


def exit_code[Json: Mapping[str, Any]](executions: list[Json]) -> int:
    """The exit code of a run that the command line has started; 0 if its success has deleted its executions."""
    return result_of(executions, attempt_of)[1] if executions else 0


def _code(execution: Mapping[str, Any]) -> int:
    if execution["status"] == "success" or execution["reason"].startswith((NOT_NEEDED, PARENT_NOT_NEEDED)):
        return 0
    if execution["status"] == "timeout":
        return TIMED_OUT
    if execution["signal"] is not None:
        return SIGNAL_BASE + int(execution["signal"])
    return int(execution["exit_code"] or JOB_FAILED)
