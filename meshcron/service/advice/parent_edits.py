"""Advice on the edit of a parent's schedule: how its descendants with several parents combine their runs now."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from meshcron.domain.children import KEPT_ORDERS_MAX
from meshcron.domain.model import Job
from meshcron.domain.reasons import shortlist
from meshcron.service.advice.remedies import Advice
from meshcron.service.service import Service

CHILDREN_SHOWN_MAX = 10


class ParentEdits:
    """The new schedules that one request gives to parents. They need not be stored yet."""

    def __init__(self, service: Service, edits: Iterable[tuple[Job, Job]]) -> None:
        """`edits` has the old and the new definition of each changed job, in the order in which they are stored."""
        self._service = service
        self._edits = [(old, new) for old, new in edits if service.schedules.is_rescheduled_parent(old, new)]
        self.names = {new.name for _, new in self._edits}
        self._examined: set[str] = set()

    def reordered_children(self, name: str) -> list[str]:
        """The descendants of an edited job whose parents change places by all edits together. None is named twice."""
        reordered = []
        for child, rounds in islice(self._service.schedules.descendant_rounds(name), KEPT_ORDERS_MAX):
            if child not in self._examined and rounds.is_reordered(self._edits):
                reordered.append(child)
            self._examined.add(child)
        return reordered

    def warnings(self, name: str) -> list[Advice]:
        """The warnings about the edit of one job."""
        if name not in self.names:
            return []
        return list(order_warnings(self._service, name, self.reordered_children(name)))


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
    sentences = (f'"{child}" runs {rounds.describe().removeprefix("Runs ")}' for child, rounds in descendants)
    return [Advice("schedule", sentence, level="hint") for sentence in sentences]
