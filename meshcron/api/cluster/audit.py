"""Serves the audit log."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.service.reads.audit import PAGE_ROWS, AuditEntry, search
from meshcron.service.schema.json_types import about

COUNT_DEFAULT = 100
COUNT_MAX = 1000


class AuditHandler(Handler):
    @operation(
        Section.MONITORING,
        "admin",
        "List the audit log, newest first",
        Parameter("name", Annotated[str, about("The name of the changed job or other object.")]),
        Parameter("who", Annotated[str, about("The name of a token or user.")]),
        Parameter("action", Annotated[str, about("A prefix of the action, such as job or job.delete.")]),
        Parameter("before", Annotated[int, about("Only changes before this ID.", 1)]),
        Parameter("count", Annotated[int, Meta(ge=1, le=COUNT_MAX)]),
    )
    async def get(self) -> Listing[AuditEntry]:
        count = self.query.whole("count", 1, COUNT_MAX) or COUNT_DEFAULT
        found = await search(self.context.service, self.query, count)
        return Listing(found[at : at + PAGE_ROWS] for at in range(0, len(found), PAGE_ROWS))
