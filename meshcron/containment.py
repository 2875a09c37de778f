"""Keeps a bug that concerns one job from affecting the other jobs.

Only a running agent contains errors. Everywhere else they are raised, so that a bug fails the test that finds it.

A row of a list, or the advice on a job, is computed through `attempt`. The cause goes to the `errors` of the request,
and the response must show it. What has failed is left out or null, and never has a default.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType

import structlog

from meshcron.errors import RestartNeeded, UnknownJob, error_words

INTERNAL_ERROR = "internal error in meshcron, please report it"
"""The event that is logged with the traceback."""

LOGGED_ERRORS_MAX = 1000
"""How many different errors a process logs. This bounds its memory and its log if the text of an error varies."""

is_enabled = False
"""Whether errors are contained. Only `daemon/main.py` sets it."""

_logged_errors: set[str] = set()

_NOT_CONTAINED = (UnknownJob, RestartNeeded)
"""These are no faults of a job: it may be deleted at any time, and an upgrade concerns the whole agent."""


def contain(error: Exception, job_name: str) -> str:
    """Log an unexpected error that concerns one job, and return its description. Equal errors are logged once.

    Raises the error again unless containment is enabled.
    """
    if not is_enabled:
        raise error
    cause = error_words(error)
    if cause not in _logged_errors and len(_logged_errors) < LOGGED_ERRORS_MAX:
        _logged_errors.add(cause)
        structlog.get_logger("meshcron").error(INTERNAL_ERROR, job=job_name, exc_info=error)
    return cause


def not_shown(cause: str) -> str:
    """The end of a sentence about something whose description has failed."""
    return f"cannot be shown because of an internal error: {cause}"


def attempt[*Arguments, Result](
    errors: dict[str, str], job_name: str, describe: Callable[[*Arguments], Result], *arguments: *Arguments
) -> Result | None:
    """The result of a call that concerns one job. After an error it is None, and `errors` has the cause by job name.

    `errors` belongs to one request, so a repaired job is shown normally at once.
    """
    try:
        return describe(*arguments)
    except _NOT_CONTAINED:
        raise
    except Exception as error:  # noqa: BLE001 - it concerns only this job
        errors.setdefault(job_name, contain(error, job_name))
        return None


async def attempt_async[Result](errors: dict[str, str], job_name: str, describing: Awaitable[Result]) -> Result | None:
    """Like `attempt`, for a coroutine."""
    with Contained(job_name, errors):
        return await describing
    return None


class Contained:
    """Like `attempt`, for a whole page of one job. After an error, the code below the block shows the cause.

    Only work that has no response, such as a notification, may omit `errors`.
    """

    def __init__(self, job_name: str, errors: dict[str, str] | None = None) -> None:
        self._job_name = job_name
        self._errors = {} if errors is None else errors

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        if not isinstance(error, Exception) or isinstance(error, _NOT_CONTAINED):
            return False
        self._errors.setdefault(self._job_name, contain(error, self._job_name))
        return True
