"""The handler that describes a schedule in words and lists its next ticks."""

from __future__ import annotations

from typing import Annotated, TypedDict

from msgspec import Meta

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields, job_times
from meshcron.service.schema.json_types import Time, about
from meshcron.text.times import instant_text

TICKS_DEFAULT = 5
TICKS_MAX = 100
"""Each tick takes up to a few milliseconds to compute."""


class Explanation(TypedDict):
    schedule: str
    timezone: str
    words: str
    next: list[Time]


class ExplainHandler(Handler):
    @operation(
        Section.SCHEDULES,
        "viewer",
        "Explain a schedule",
        Parameter("schedule", Annotated[str, Meta(examples=["0 3 * * *"])], is_required=True),
        Parameter("timezone", str),
        Parameter("name", Annotated[str, about("The job's name, for schedules that depend on it.")]),
        Parameter("count", Annotated[int, Meta(ge=1, le=TICKS_MAX)]),
        user_tokens="checked",
    )
    def get(self) -> Explanation:
        query = self.query
        schedule = query.text("schedule")
        if not schedule:
            raise InvalidRequest("schedule", "is missing", "add it to the URL, such as ?schedule=0+30+*+*+*+*")
        timezone = fields.timezone(query.text("timezone") or "", "timezone")
        schedule, _ = job_times.exact_schedule(fields.line()(schedule, "schedule"), timezone)
        explained = self.context.service.schedules.explain(
            schedule,
            timezone,
            fields.line()(query.text("name") or "", "name"),
            query.whole("count", 1, TICKS_MAX) or TICKS_DEFAULT,
        )
        return {
            "schedule": explained.schedule,
            "timezone": explained.timezone,
            "words": explained.words,
            "next": [instant_text(wall_us) for wall_us in explained.next_wall_us],
        }
