"""Stores calendars: named lists of days on which jobs do not run."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from meshcron.domain.model import Resource
from meshcron.service.admin.resources import Resources
from meshcron.service.caller import Caller


class Calendars(Resources):
    KIND = "calendar"

    async def put(
        self, caller: Caller, name: str, text: str, key: str = "", *, if_revision: int | None = None
    ) -> tuple[Resource, Sequence[str]]:
        """Creates or replaces a calendar from the text of a file. Also returns warnings. Raises InvalidRequest."""
        name = self.valid_name(name)
        body, warnings = await self._service.schedules.read_calendar(text)
        self._check_size(len(msgspec.json.encode(Resource(self.KIND, name, body))))
        return await self._put(caller, name, body, key, if_revision), warnings
