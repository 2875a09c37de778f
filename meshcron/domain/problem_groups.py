"""Groups failures by their error, so that pages, the command line and notifications show one outage as one problem."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Generic, NamedTuple, TypeVar

from msgspec import Struct

from meshcron.domain.excerpts import excerpt_of
from meshcron.domain.results import FAILURES

T = TypeVar("T")

JOBS_MIN = 3
"""The size of the smallest group. Two failures are easier to read with their details."""

_VERBS = {"failed": "failed", "timeout": "timed out", "lost": "were lost"}


class Cause(NamedTuple):
    """What the failures of a group have in common."""

    status: str
    exit_code: int | None
    error: str

    def headline(self, job_count: int) -> str:
        """Such as `40 jobs failed`."""
        return f"{job_count:,} jobs {_VERBS[self.status]}"


class Group(Struct, Generic[T], frozen=True):
    """Failures with the same cause."""

    cause: Cause
    jobs: tuple[str, ...]
    """Sorted names. A job with several failures appears once."""
    items: tuple[T, ...]


def cause_of(status: str, exit_code: int | None, output_tail: str) -> Cause | None:
    """The cause of a failed execution or its notice; None without an error line. Stored output is already masked."""
    error = excerpt_of(output_tail).error if status in FAILURES else ""
    return Cause(str(status), exit_code, error) if error else None


def grouped(
    items: Iterable[T], job: Callable[[T], str], cause: Callable[[T], Cause | None]
) -> tuple[list[Group[T]], list[T]]:
    """The groups, largest first, and the items that are in none. Items keep their order."""
    pairs = [(cause(one), one) for one in items]
    alike: dict[Cause, list[T]] = {}
    for key, one in pairs:
        if key:
            alike.setdefault(key, []).append(one)
    groups = {
        key: Group(key, tuple(sorted(names)), tuple(some))
        for key, some in alike.items()
        if len(names := set(map(job, some))) >= JOBS_MIN
    }
    largest_first = sorted(groups.values(), key=lambda group: (-len(group.jobs), group.jobs))
    return largest_first, [one for key, one in pairs if key not in groups]
