"""Calendars: named lists of days on which jobs do not run."""

from __future__ import annotations

from http import HTTPStatus
from typing import ClassVar

import msgspec

from meshcron.api.base.handler import Handler
from meshcron.api.schema import fields
from meshcron.api.schema.bodies import JsonObject
from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import RESOURCE_BYTES_MAX, Resource
from meshcron.errors import InvalidRequest, NotFound, TooLarge


class CalendarsHandler(Handler):
    """`GET /v1/calendars`: every calendar, by name."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self) -> None:
        """Lists each calendar with its days and the jobs that skip them."""
        await self.show_table([shown(self, each) for each in self.context.service.resources("calendar")])


class CalendarHandler(Handler):
    """`/v1/calendars/{name}`."""

    NEEDS: ClassVar = {"GET": "viewer", "PUT": "editor", "DELETE": "editor"}

    def get(self, name: str) -> None:
        """Shows the calendar with its days and the jobs that skip them."""
        found = (each for each in self.context.service.resources("calendar") if each.name == name)
        calendar = next(found, None)
        if calendar is None:
            raise NotFound("calendar", name)
        self.show(shown(self, calendar))

    async def put(self, name: str) -> None:
        """Creates or replaces the calendar from the text of a file."""
        calendar, warnings = await store(self, name, self.body().get("text"))
        self.show({**shown(self, calendar), **({"warnings": warnings} if warnings else {})}, HTTPStatus.CREATED)

    async def delete(self, name: str) -> None:
        """Deletes the calendar. Answers 409 if a job uses it."""
        self.show(shown(self, await remove(self, name)))


async def store(handler: Handler, name: str, text: object) -> tuple[Resource, list[str]]:
    """Create or replace a calendar from the text of a file. Also returns warnings. Raises InvalidRequest."""
    service, name = handler.context.service, fields.name(name, "name")
    body, warnings = await service.read_calendar(fields.text(text or "", "text"))
    resource = Resource("calendar", name, body)
    if len(msgspec.json.encode(resource)) > RESOURCE_BYTES_MAX:
        raise TooLarge("text", f"has more days than {RESOURCE_BYTES_MAX} bytes hold", "leave out past years")
    return await service.put_resource(PutResource(resource, handler.actor), handler.key), list(warnings)


async def remove(handler: Handler, name: str) -> Resource:
    """Delete a calendar. Raises NotFound, and Conflict while jobs skip its days."""
    return await handler.context.service.delete_resource(DeleteResource("calendar", name, handler.actor), handler.key)


def shown(handler: Handler, calendar: Resource) -> JsonObject:
    """A calendar with its days, and the jobs that skip them."""
    days: list[list[str]] = msgspec.json.decode(calendar.body)
    if any(len(day) != 3 for day in days):
        raise InvalidRequest("name", "is not a calendar that this version can read", "set it again")
    return {
        "id": calendar.name,
        "name": calendar.name,
        "days": [{"from": first, "to": last, "name": name} for first, last, name in days],
        "jobs": [facts.job.name for facts in handler.context.job_cache.jobs() if calendar.name in facts.job.skip],
    }
