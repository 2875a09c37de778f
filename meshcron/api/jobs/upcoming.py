"""Handlers that list the upcoming ticks of jobs, and the machines that a job would run on."""

from __future__ import annotations

from typing import Annotated, TypedDict

from msgspec import Meta

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import END, START, TAGS, Parameter
from meshcron.containment import attempt
from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import lowest_count
from meshcron.pacing import paced
from meshcron.service.cluster_views import fitting
from meshcron.service.reads.upcoming import next_ticks
from meshcron.service.schema import fields
from meshcron.service.schema.execution_json import JobTickJson, TickJson
from meshcron.service.schema.json_types import about
from meshcron.text.times import instant_text

HOURS_DEFAULT = 3
HOURS_MAX = 7 * 24

TICKS_DEFAULT = 100
TICKS_MAX = 1000
"""The most ticks in one response. A job may have one each second."""

START_MAX = 10_000
"""The limit of `_start`. All ticks before the page must be computed."""

NEXT_DEFAULT = 5


class MatchJson(TypedDict):
    agents: Annotated[list[str], about("The online machines that have the tags.")]
    take: Annotated[int, about("How many of them would run the job.")]


class UpcomingHandler(Handler):
    @operation(
        Section.SCHEDULES,
        "viewer",
        "List the upcoming runs of all jobs",
        Parameter("hours", Annotated[int, about("How far to look ahead.", 1, HOURS_MAX)]),
        START,
        END,
    )
    async def get(self) -> Listing[JobTickJson]:
        query, job_cache, now_us = self.query, self.context.job_cache, self.context.wall_clock_us()
        hours = query.whole("hours", 1, HOURS_MAX) or HOURS_DEFAULT
        page = query.page({"at"})
        fields.whole(0, START_MAX)(page.start, "_start")
        most = min(TICKS_DEFAULT if page.length is None else page.length, TICKS_MAX)
        ticks = await next_ticks(job_cache, now_us, now_us + hours * HOUR_US, page.start + most, errors=self.job_errors)
        usual: dict[str, int | None] = {}
        async for name in paced({tick.name for tick in ticks[page.start :]}):
            usual[name] = attempt(self.job_errors, name, self._usual_ms, name, now_us)
        rows: list[JobTickJson] = []
        for tick in ticks[page.start :]:
            rows.append({"job": tick.name, "at": instant_text(tick.at_us)})
            if (usual_ms := usual[tick.name]) is not None:
                rows[-1]["usual_ms"] = usual_ms
            if cause := self.job_errors.get(tick.name):
                rows[-1]["error"] = cause
        return Listing([rows])

    def _usual_ms(self, name: str, now_us: int) -> int:
        attrs = self.context.service.catalog.named(name)  # it may have been deleted meanwhile
        return self.context.job_cache.recent(attrs, now_us, 0).usual_us // 1000 if attrs else 0


class MatchHandler(Handler):
    @operation(Section.CLUSTER, "viewer", "Find the machines that have the given tags", TAGS)
    def get(self) -> MatchJson:
        tags = fields.tags(dict(self.query.members("tags")), "tags")
        agents = [member.name for member in fitting(tags, self.context.service.cluster.member_views())]
        return {"agents": agents, "take": min(lowest_count(tags) or len(agents), len(agents))}


class NextTicksHandler(Handler):
    @operation(
        Section.SCHEDULES,
        "viewer",
        "List the upcoming runs of a job",
        Parameter("count", Annotated[int, Meta(ge=1, le=TICKS_MAX)]),
        user_tokens="own_job",
    )
    def get(self, name: str) -> Listing[TickJson]:
        """Lists the next ticks that no blackout, calendar or pause excludes."""
        job = self.context.service.job(fields.name(name, "name")).job
        attrs = self.context.service.catalog.named(job.name)
        count = self.query.whole("count", 1, TICKS_MAX) or NEXT_DEFAULT
        ticks = self.context.job_cache.next_ticks(attrs, self.context.wall_clock_us(), count) if attrs else []
        return Listing([[{"at": instant_text(tick)} for tick in ticks]])
