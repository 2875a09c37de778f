"""Advice on the edit of a parent's schedule: how its descendants with several parents combine their runs now."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from itertools import islice

from meshcron.domain.model import Job
from meshcron.domain.reasons import shortlist
from meshcron.service.advice.remedies import Advice
from meshcron.service.service import Service

CHILDREN_SHOWN_MAX = 10


def reordered_children(service: Service, old: Job, new: Job) -> list[str]:
    """The descendants whose rounds begin with another parent after an edit. The edit need not be stored yet."""
    if not service.schedules.is_rescheduled_parent(old, new):
        return []
    return [name for name, rounds in service.schedules.descendant_rounds(new.name) if rounds.is_reordered(old, new)]


def changed_order(children: Sequence[str]) -> list[Advice]:
    """The warning about the result of `reordered_children`."""
    if not children:
        return []
    names = shortlist([f'"{name}"' for name in children], CHILDREN_SHOWN_MAX)
    text = f"the new schedule changes the order of the parents of {names}, which can lose one run"
    return [Advice("schedule", text, (f"meshcron show {shlex.quote(children[0])}",))]


def pairings(service: Service, name: str) -> list[Advice]:
    """A hint with the pairing of each descendant whose rounds depend on the stored schedule of a job."""
    descendants = islice(service.schedules.descendant_rounds(name), CHILDREN_SHOWN_MAX)
    return [Advice("schedule", f"{child}: {rounds.describe()}", level="hint") for child, rounds in descendants]
