"""Advice on the edit of a parent's schedule: how its descendants with several parents combine their runs now."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from itertools import islice

from meshcron.domain.children import KEPT_ORDERS_MAX
from meshcron.domain.model import Job
from meshcron.domain.reasons import shortlist
from meshcron.service.advice.remedies import Advice
from meshcron.service.service import Service

CHILDREN_SHOWN_MAX = 10


def reordered_children(service: Service, old: Job, new: Job) -> list[str]:
    """The descendants in whose rounds two parents change places by an edit. The edit need not be stored yet."""
    descendants = islice(service.schedules.descendant_rounds(new.name), KEPT_ORDERS_MAX)
    return [child for child, rounds in descendants if rounds.is_reordered(old, new)]


def order_warnings(service: Service, name: str, reordered: Sequence[str]) -> Iterator[Advice]:
    """The warnings about the new schedule of a parent. `reordered` is the result of `reordered_children`."""
    if reordered:
        names = shortlist([f'"{child}"' for child in reordered], CHILDREN_SHOWN_MAX)
        text = f"the new schedule changes the order of the parents of {names}, which can lose one run"
        yield Advice("schedule", text, (f"meshcron show {shlex.quote(reordered[0])}",))

    beyond_limit = islice(service.schedules.descendant_rounds(name), KEPT_ORDERS_MAX, None)
    if first := next((child for child, _ in beyond_limit), None):
        text = (
            f"the order of the parents is kept for only {KEPT_ORDERS_MAX} of the jobs that follow this one. "
            f'It may have changed for the others, such as "{first}"'
        )
        yield Advice("schedule", text, (f"meshcron show {shlex.quote(first)}",))


def pairings(service: Service, name: str) -> list[Advice]:
    """A hint with the pairing of each descendant whose rounds depend on the stored schedule of a job."""
    descendants = islice(service.schedules.descendant_rounds(name), CHILDREN_SHOWN_MAX)
    return [Advice("schedule", f"{child}: {rounds.describe()}", level="hint") for child, rounds in descendants]
