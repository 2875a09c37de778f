"""Handlers for calendars: named lists of days on which jobs do not run."""

from __future__ import annotations

from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, PAGE
from meshcron.service.actions.delivery import undelivered
from meshcron.service.reads.calendars import CalendarJson, calendar_json
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import about


class CalendarInput(TypedDict):
    text: Annotated[str, about("iCalendar, or one date per line.")]


class CalendarsHandler(Handler):
    @operation(Section.SCHEDULES, "viewer", "List the calendars", *PAGE)
    def get(self) -> Listing[CalendarJson]:
        users = self.context.calendars.users()
        return self.table([calendar_json(calendar, users) for calendar in self.context.calendars.all()])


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
        service = self.context.service
        if warnings := [*warnings, *await undelivered(service, [service.job_uid(job) for job in result["jobs"]])]:
            result["warnings"] = warnings
        return result

    @operation(Section.SCHEDULES, "editor", "Delete a calendar", IDEMPOTENCY_KEY)
    async def delete(self, name: str) -> CalendarJson:
        deleted = await self.context.calendars.delete(self.caller, name, self.key)
        return calendar_json(deleted, self.context.calendars.users())
