"""Handlers for a client that runs a job for each scheduled time of a past period."""

from __future__ import annotations

from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.api.runs import execution_list
from meshcron.api.runs.runs import OVER_HEADER
from meshcron.api.runs.waiting import DISK_SECONDS
from meshcron.errors import InvalidRequest
from meshcron.service.reads.executions import is_over
from meshcron.service.reads.periods import past_times, with_descendants
from meshcron.service.schema import fields
from meshcron.service.schema.execution_json import ExecutionJson
from meshcron.service.schema.json_types import Time, about
from meshcron.text.times import instant_text


class PastTimeJson(TypedDict):
    at: Time
    succeeded: Annotated[bool, about("Whether the history has a successful run for this time.")]


class TimesHandler(Handler):
    @operation(
        Section.SCHEDULES,
        "viewer",
        "List the past scheduled times of a job",
        Parameter("since", Annotated[Time, about("The start of the period, inclusive.")], is_required=True),
        Parameter("until", Annotated[Time, about("Its end, inclusive. The default and the limit is now.")]),
    )
    async def get(self, name: str) -> Listing[PastTimeJson]:
        service = self.context.service
        view, now_us = service.job(fields.name(name, "name")), service.cluster.cluster_wall_us()
        since_us, until_us = self.query.instant("since"), self.query.instant("until")
        if since_us is None or not self.query.text("since"):
            raise InvalidRequest("since", "is required", "RFC 3339, e.g. 2030-01-31T12:00:00Z")
        times = await past_times(service, view, since_us, now_us if until_us is None else min(until_us, now_us))
        return Listing([[{"at": instant_text(at_us), "succeeded": succeeded} for at_us, succeeded in times.items()]])


class ChainHandler(Handler):
    @operation(Section.RUNS, "viewer", "List the executions of a run and its descendants", OVER_HEADER)
    async def get(self, run_id: str) -> Listing[ExecutionJson]:
        service = self.context.service
        found, are_over = await with_descendants(
            service, run_id, lambda one: is_over(service, one, DISK_SECONDS, self.context.monotonic, self.pause)
        )
        self.set_header(OVER_HEADER.name, "true" if are_over else "false")
        return execution_list.of_any_jobs(service, found, 0)
