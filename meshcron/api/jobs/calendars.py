"""Handlers for calendars: named lists of days on which jobs do not run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, NotRequired, TypedDict

import msgspec

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, PAGE
from meshcron.api.schema import fields
from meshcron.api.schema.json_types import Named, about
from meshcron.domain.model import Resource
from meshcron.errors import InvalidRequest

Days = TypedDict("Days", {"from": str, "to": str, "name": str})


class CalendarJson(Named):
    days: list[Days]
    jobs: Annotated[Sequence[str], about("The jobs that skip these days.")]
    warnings: NotRequired[Annotated[Sequence[str], about("Days that were guessed or omitted. Only after PUT.")]]


class CalendarInput(TypedDict):
    text: Annotated[str, about("iCalendar, or one date per line.")]


class CalendarsHandler(Handler):
    @operation(Section.SCHEDULES, "viewer", "List the calendars", *PAGE)
    def get(self) -> Listing[CalendarJson]:
        users = self.context.calendars.users()
        return self.table([calendar_json(each, users) for each in self.context.calendars.all()])


class CalendarHandler(Handler):
    @operation(Section.SCHEDULES, "viewer", "Show a calendar")
    def get(self, name: str) -> CalendarJson:
        return calendar_json(self.context.calendars.get(name), self.context.calendars.users())

    @operation(
        Section.SCHEDULES,
        "editor",
        "Create or replace a calendar",
        IDEMPOTENCY_KEY,
        body=CalendarInput,
        statuses=(201,),
    )
    async def put(self, name: str) -> CalendarJson:
        text = fields.text(self.body().get("text") or "", "text")
        calendar, warnings = await self.context.calendars.put(self.caller, name, text, self.key)
        result = calendar_json(calendar, self.context.calendars.users())
        if warnings:
            result["warnings"] = warnings
        return result

    @operation(Section.SCHEDULES, "editor", "Delete a calendar", IDEMPOTENCY_KEY)
    async def delete(self, name: str) -> CalendarJson:
        deleted = await self.context.calendars.delete(self.caller, name, self.key)
        return calendar_json(deleted, self.context.calendars.users())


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
