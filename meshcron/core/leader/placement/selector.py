"""Selects the members on which a job runs, by their tags."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from meshcron.domain.model import has_tags, tag_and_count, without_counts


class Candidate(Struct, frozen=True):
    """A member that may be selected for a run, with its tags, its host attributes and whether it has failed."""

    number: int
    tags: dict[str, str]
    facts: dict[str, str]
    failed: bool = False
    node_id: str = ""
    is_heard: bool = True
    """False if no heartbeat of the member has arrived, so its tags are the last known ones."""
    stopping: bool = False
    """True if the member's agent is shutting down."""
    is_paused: bool = False
    is_cut_off: bool = False
    """True if the member has no connection with the leader. It has not failed while other members hear it."""


class Selected(NamedTuple):
    """The member numbers selected for a run, in ascending order."""

    targets: tuple[int, ...]
    down: tuple[int, ...]
    """The selected members that have failed. Each gets its own record."""


def select(
    tags: Mapping[str, str] | None,
    candidates: Iterable[Candidate],
    load: Callable[[Candidate], int],
    at_most: int | None = None,
) -> Selected:
    """Select the members that match all of `tags`. Without tags, every member matches.

    A count, as in `"web:2"` or `at_most`, limits the number of members, and the lowest count applies. Online members
    with the smallest `load` are preferred, then those with the lowest numbers. Members that are shutting down,
    then those cut off, failed ones and paused ones are selected only if there are too few others.
    """
    wanted = without_counts(tags)
    matching = [candidate for candidate in candidates if has_tags(wanted, candidate.tags, candidate.facts)]
    counts = [count for count in (at_most, *(tag_and_count(value)[1] for value in (tags or {}).values())) if count]
    most = min(counts, default=len(matching))
    if most < len(matching):
        matching.sort(
            key=lambda candidate: (
                candidate.is_paused,
                candidate.failed,
                candidate.is_cut_off,
                candidate.stopping,
                load(candidate),
                candidate.number,
            )
        )
        del matching[most:]
    targets = tuple(sorted(candidate.number for candidate in matching if not candidate.failed))
    return Selected(targets, tuple(sorted(candidate.number for candidate in matching if candidate.failed)))


def matches(tags: Mapping[str, str] | None, candidate: Candidate) -> bool:
    """Whether a member has all of `tags`. Counts such as `:2` are ignored."""
    return has_tags(without_counts(tags), candidate.tags, candidate.facts)


def tag_value(text: str) -> str:
    """Return the value of a job's tag without its count: `web:2` becomes `web`."""
    return tag_and_count(text)[0]
