"""Selects the members that run a tick, by their tags."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from meshcron.domain.model import has_tags, tag_and_count, without_counts


class Candidate(Struct, frozen=True):
    """A member with what can be selected: its tags and facts, and whether it counts as failed."""

    number: int
    tags: dict[str, str]
    facts: dict[str, str]
    failed: bool = False
    node_id: str = ""
    is_heard: bool = True
    """False: the member was not heard, and its tags are the last ones that this agent knows."""


class Selected(NamedTuple):
    """The numbers of the selected members, lowest first."""

    targets: tuple[int, ...]
    down: tuple[int, ...]
    """The members that should run it and have failed. Each gets a record of its own."""


def select(
    tags: Mapping[str, str] | None,
    candidates: Iterable[Candidate],
    load: Callable[[Candidate], int],
    at_most: int | None = None,
) -> Selected:
    """The members whose tags match all of `tags`; without tags, every member. `"web:2"` means at most 2 of them, and so
    does `at_most`; the lowest count of all wins. Of the living members those with the smallest `load` (executions) are
    taken, and of equal ones those with the lowest numbers. Failed members are named only where living ones are
    lacking."""
    wanted = without_counts(tags)
    matching = [one for one in candidates if has_tags(wanted, one.tags, one.facts)]
    counts = [count for count in (at_most, *(tag_and_count(value)[1] for value in (tags or {}).values())) if count]
    most = min(counts, default=len(matching))
    if most < len(matching):
        matching = sorted(matching, key=lambda one: (one.failed, load(one), one.number))[:most]
    targets = tuple(sorted(one.number for one in matching if not one.failed))
    return Selected(targets, tuple(sorted(one.number for one in matching if one.failed)))


def matches(tags: Mapping[str, str] | None, one: Candidate) -> bool:
    """Whether a member has all of `tags`, whatever their counts."""
    return has_tags(without_counts(tags), one.tags, one.facts)


def tag_value(text: str) -> str:
    """What a tag of a job asks for, without its count."""
    return tag_and_count(text)[0]
