"""The exit code of a run, as `meshcron run --wait` and the API report it. Both pass executions as JSON objects."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from meshcron.domain import results
from meshcron.domain.reasons import NOT_NEEDED, ROLLOUT_FAILED

JOB_FAILED = 1
TIMED_OUT = 124
"""The exit code that coreutils' timeout(1) uses."""
SIGNAL_BASE = 128
"""A process ended by signal n is code 128 + n, by shell convention."""

Json = TypeVar("Json", bound=Mapping[str, Any])


def last_attempts(executions: Iterable[Json]) -> list[Json]:
    """The executions that no retry has replaced. They decide the result of the run."""
    return results.last_attempts(
        executions, lambda execution: results.Attempt(execution["attempt"], execution["node_name"], execution["status"])
    )


def first_failure(attempts: Iterable[Json]) -> Json | None:
    """The first of the last attempts whose code is not 0. The machines that a failed rollout skipped come last."""
    causes = sorted(attempts, key=lambda attempt: attempt["reason"].startswith(ROLLOUT_FAILED))
    return next((attempt for attempt in causes if _code(attempt)), None)


def exit_code(attempts: Iterable[Mapping[str, Any]]) -> int:
    """0 if all the last attempts succeeded, else the code of the first that did not."""
    failure = first_failure(attempts)
    return _code(failure) if failure else 0


def _code(execution: Mapping[str, Any]) -> int:
    if execution["status"] == "success" or execution["reason"].startswith(NOT_NEEDED):
        return 0
    if execution["status"] == "timeout":
        return TIMED_OUT
    if execution["signal"] is not None:
        return SIGNAL_BASE + int(execution["signal"])
    return int(execution["exit_code"] or JOB_FAILED)
