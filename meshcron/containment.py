"""Keeps a bug that concerns one job from affecting the other jobs.

Only a running agent contains errors. Everywhere else they are raised, so that a bug fails the test that finds it.
"""

from __future__ import annotations

import structlog

from meshcron.errors import error_words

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
