"""Groups failures by their error, so that pages, the command line and notifications show one outage as one problem."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct

from meshcron.domain.excerpts import excerpt_of
from meshcron.domain.results import FAILURES

JOBS_MIN = 3
"""The size of the smallest group. Two failures are easier to read with their details."""

_VERBS = {"failed": "failed", "timeout": "timed out", "lost": "were lost"}

_MONTH = "(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
_DATE = (
    r"(?:\d{4}[-/]\d\d[-/]\d\d|\d\d[-/.]\d\d[-/.]\d{4}"
    rf"|(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun),? )?(?:\d\d?[-/ ]{_MONTH}[-/ ]\d{{4}}|{_MONTH}  ?\d\d?))"
)
_SECONDS = r":\d\d(?:[.,]\d+)?(?:Z|[-+]\d\d(?::?\d\d)?)?"
_VARYING = re.compile(
    r"(?<![\w.-])(?:"
    rf"{_DATE}[T :]\d\d:\d\d(?:{_SECONDS})?"
    rf"|{_DATE}(?!-)"
    rf"|(?<!:)\d\d:\d\d{_SECONDS}(?!:[\da-f:])"  # not a part of an IPv6 or MAC address
    r"|\d+(?:\.\d+)? ?(?:ms|milliseconds)"
    r")(?![\w/]|\.\w)"
    r"|(?<![Pp]ort )\[\d+\](?!/|\.\w)"
    r"""|(?P<path>/[^\s"'\[]*)"""
)
"""Matches a date, a time, milliseconds or a `[pid]` that is not part of a name. It matches a path only to skip it."""


class Cause(NamedTuple):
    """Why a job failed, or the jobs of a group."""

    status: str
    exit_code: int | None
    error: str
    key: str = ""
    """What the failures of a group have in common: the status, and the error without what varies between runs."""

    def headline(self, job_count: int) -> str:
        """Such as `40 jobs failed`."""
        return f"{job_count:,} jobs {_VERBS[self.status]}"


class Group[T](Struct, frozen=True):
    """Failures whose causes have the same key."""

    cause: Cause
    jobs: tuple[str, ...]
    """Sorted names. A job with several failures appears once."""
    items: tuple[T, ...]


def cause_of(status: str, exit_code: int | None, output_tail: str) -> Cause | None:
    """The cause of a failed execution or its notice; None without an error line. Stored output is already masked."""
    error = excerpt_of(output_tail).error if status in FAILURES else ""
    constant = _VARYING.sub(lambda found: found["path"] or "*", error)
    return Cause(str(status), exit_code, error, f"{status} {constant}") if error else None


def merged(causes: Sequence[Cause]) -> Cause:
    """One cause for several with the same key: the first, with its exit code only if all have that code."""
    first = causes[0]
    return first if all(cause.exit_code == first.exit_code for cause in causes) else first._replace(exit_code=None)


def grouped[T](
    items: Iterable[T], job: Callable[[T], str], cause: Callable[[T], Cause | None]
) -> tuple[list[Group[T]], list[T]]:
    """The groups, largest first, and the items that are in none. Items keep their order."""
    pairs = [(cause(item), item) for item in items]
    alike: dict[str, list[tuple[Cause, T]]] = {}
    for found, item in pairs:
        if found:
            alike.setdefault(found.key, []).append((found, item))
    groups = {
        key: Group(merged([found for found, _ in some]), tuple(sorted(names)), tuple(item for _, item in some))
        for key, some in alike.items()
        if len(names := {job(item) for _, item in some}) >= JOBS_MIN
    }
    largest_first = sorted(groups.values(), key=lambda group: (-len(group.jobs), group.jobs))
    return largest_first, [item for found, item in pairs if not (found and found.key in groups)]
