"""Keeps a bug that concerns one job from affecting the other jobs.

Only a running agent contains errors. Everywhere else they are raised, so that a bug fails the test that finds it.
"""

from __future__ import annotations

from types import TracebackType

import structlog

from meshcron.errors import UnknownJob, error_words

INTERNAL_ERROR = "internal error in meshcron, please report it"
"""The event that is logged with the traceback."""

LOGGED_ERRORS_MAX = 1000
"""How many different errors a process logs. This bounds its memory and its log if the text of an error varies."""

is_enabled = False
"""Whether errors are contained. Only `daemon/main.py` sets it."""

_logged_errors: set[str] = set()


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


class Contained:
    """A block that describes one job. After an error in it, the code below the block continues with a fallback.

        ticks = []
        with Contained(job.name, errors):
            ticks = upcoming(job)

    `errors` gets the cause by the job's name. It belongs to one request, so a repaired job is shown normally at once.
    """

    def __init__(self, job_name: str, errors: dict[str, str] | None = None) -> None:
        self._job_name = job_name
        self._errors = {} if errors is None else errors

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        if not isinstance(error, Exception) or isinstance(error, UnknownJob):  # a job may be deleted at any time
            return False
        self._errors.setdefault(self._job_name, contain(error, self._job_name))
        return True
