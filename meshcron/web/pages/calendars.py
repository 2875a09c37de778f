"""The Calendars page: lists the days on which jobs do not run, and has a form to set them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, ClassVar

from msgspec import Struct

from meshcron.domain.constants import SECOND_US
from meshcron.domain.moments import moment_of
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.reads.calendars import calendar_json
from meshcron.service.schema import fields
from meshcron.web.page import Page
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields

BLANK = MappingProxyType({"name": "", "text": ""})

UPCOMING_SHOWN = 3


class ShownCalendar(Struct, frozen=True):
    """A calendar as the page shows it."""

    name: str
    count: int
    """The number of days or ranges of days."""
    upcoming: list[str]
    """The next few days or ranges."""
    jobs: list[str]


class CalendarsPage(Page):
    """`/ui/calendars`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "editor"}
    HERE = "Jobs"

    def get(self) -> None:
        """All calendars."""
        self._show(BLANK)

    async def post(self) -> None:
        """Sets a calendar, or removes one that no job uses."""
        form = self.form()
        texts = {key: form.get(key, "") for key in BLANK}
        warnings: Sequence[str] = ()
        try:
            if form.get("do") == "remove":
                await self.context.calendars.delete(self.caller, texts["name"])
            else:
                text = fields.text(texts["text"], "text")
                _, warnings = await self.context.calendars.put(self.caller, texts["name"].strip(), text)
        except (InvalidRequest, Conflict) as error:
            self.set_status(HTTPStatus.BAD_REQUEST)
            self._show(texts, {error.field if error.field in BLANK else "name": error})
            return
        if warnings:
            self._show(BLANK, warnings=warnings)
        else:
            self.go(links.page_url("calendars"))

    def _show(
        self, texts: Mapping[str, str], wrong: Mapping[str, object] = MappingProxyType({}), warnings: Sequence[str] = ()
    ) -> None:
        today = moment_of(self.context.wall_clock_us() // SECOND_US).date().isoformat()
        users = self.context.calendars.users()
        known: list[Any] = [calendar_json(calendar, users) for calendar in self.context.calendars.all()]
        found = [
            ShownCalendar(calendar["name"], len(calendar["days"]), _upcoming(calendar["days"], today), calendar["jobs"])
            for calendar in known
        ]
        self.show_page("calendars.html", "Calendars", known=found, form=FormFields(texts, wrong), warnings=warnings)


def _upcoming(days: list[dict[str, str]], today: str) -> list[str]:
    """The next days, `2027-01-01 New Year`."""
    ahead = sorted((day["from"], day["to"], day["name"]) for day in days if day["to"] >= today)
    return [
        f"{first}{f' to {last}' if last != first else ''} {name}".rstrip()
        for first, last, name in ahead[:UPCOMING_SHOWN]
    ]
