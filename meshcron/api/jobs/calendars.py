"""Handlers for calendars: named lists of days on which jobs do not run."""

from __future__ import annotations

from typing import Annotated, TypedDict

from meshcron.api.base.conditions import if_resource_revision, needs_body, set_etag
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import CONDITIONS, ETAG, IDEMPOTENCY_KEY, PAGE
from meshcron.domain.resource_revisions import revision_of
from meshcron.service.actions.delivery import wait_for_delivery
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
    @operation(Section.SCHEDULES, "viewer", "Show a calendar", *CONDITIONS, ETAG, statuses=(200, 304))
    def get(self, name: str) -> CalendarJson | None:
        calendar = self.context.calendars.get(name)
        return (
            calendar_json(calendar, self.context.calendars.users()) if needs_body(self, revision_of(calendar)) else None
        )

    @operation(
        Section.SCHEDULES,
        "editor",
        "Create or replace a calendar",
        IDEMPOTENCY_KEY,
        *CONDITIONS,
        ETAG,
        body=CalendarInput,
        statuses=(201,),
    )
    async def put(self, name: str) -> CalendarJson:
        text = fields.text(self.body().get("text") or "", "text")
        required = if_resource_revision(self.request.headers, self.context.calendars.revision(name))
        calendar, warnings = await self.context.calendars.put(self.caller, name, text, self.key, if_revision=required)
        set_etag(self, revision_of(calendar))
        result = calendar_json(calendar, self.context.calendars.users())
        service = self.context.service
        if warnings := [*warnings, *await wait_for_delivery(service, [service.job_uid(job) for job in result["jobs"]])]:
            result["warnings"] = warnings
        return result

    @operation(Section.SCHEDULES, "editor", "Delete a calendar", IDEMPOTENCY_KEY, *CONDITIONS)
    async def delete(self, name: str) -> CalendarJson:
        required = if_resource_revision(self.request.headers, self.context.calendars.revision(name))
        deleted = await self.context.calendars.delete(self.caller, name, self.key, if_revision=required)
        return calendar_json(deleted, self.context.calendars.users())
