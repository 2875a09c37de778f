"""A calendar with its days and the jobs that use it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, NotRequired, TypedDict

import msgspec

from meshcron.domain.model import Resource
from meshcron.errors import InvalidRequest
from meshcron.service.schema.json_types import Named, about

Days = TypedDict("Days", {"from": str, "to": str, "name": str})


class CalendarJson(Named):
    days: list[Days]
    jobs: Annotated[Sequence[str], about("The jobs that skip these days.")]
    warnings: NotRequired[Annotated[Sequence[str], about("Days that were guessed or omitted. Only after PUT.")]]


def calendar_json(calendar: Resource, users: Mapping[str, Sequence[str]]) -> CalendarJson:
    """A calendar with its days. `users` has the jobs that use each calendar."""
    days: list[list[str]] = msgspec.json.decode(calendar.body)
    if any(len(day) != 3 for day in days):
        raise InvalidRequest("name", "is not a calendar that this version can read", "store it again")
    return {
        "id": calendar.name,
        "name": calendar.name,
        "days": [{"from": first, "to": last, "name": name} for first, last, name in days],
        "jobs": users.get(calendar.name, []),
    }
