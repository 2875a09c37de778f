"""Handlers for a client that runs a job for each scheduled time of a past period."""

from __future__ import annotations

from functools import partial
from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.api.runs import execution_list
from meshcron.api.runs.runs import OVER_HEADER
from meshcron.api.runs.waiting import is_stored
from meshcron.errors import Forbidden, InvalidRequest
from meshcron.service.reads.chain_runs import chain_runs
from meshcron.service.reads.periods import past_times
from meshcron.service.reads.time_states import PastTime, State
from meshcron.service.schema import fields, job_times
from meshcron.service.schema.execution_json import ExecutionJson
from meshcron.service.schema.json_types import Time, about
from meshcron.text.times import instant_text


class RepeatJson(TypedDict):
    job: str
    run_id: Annotated[str, about("The run to repeat. Empty if no record of the job can be repeated.")]
    only_failed: bool


class MissingJson(TypedDict):
    job: str
    at: Time
    only_failed: Annotated[bool, about("False if it has succeeded, but that result can no longer start the child.")]


class PastTimeJson(TypedDict):
    at: Time
    logical_time: Annotated[Time, about("The MESHCRON_LOGICAL_TIME of a run for it.")]
    state: State
    succeeded: Annotated[
        bool, about("Whether any run has succeeded, ignoring variables, offline machines and children.")
    ]
    repeats: Annotated[list[RepeatJson], about("What would complete a partly done time.")]
    missing: NotRequired[Annotated[list[MissingJson], about("The times of other jobs that a descendant waits for.")]]
    rescheduled: NotRequired[Annotated[bool, about("Set if a run of an earlier schedule may have filled this gap.")]]
    history_from: NotRequired[Annotated[Time, about("Set if the history covers only runs from this later time on.")]]


class TimesHandler(Handler):
    @operation(
        Section.SCHEDULES,
        "viewer",
        "List the past scheduled times of a job",
        Parameter("since", Annotated[Time, about("The start of the period, inclusive.")], is_required=True),
        Parameter("until", Annotated[Time, about("Its end, inclusive. The default and the limit is now.")]),
        Parameter("env_sha256", Annotated[str, about("Count the runs with these variables, not those without any.")]),
    )
    async def get(self, name: str) -> Listing[PastTimeJson]:
        service = self.context.service
        view, now_us = service.job(fields.name(name, "name")), service.cluster.cluster_wall_us()
        zone = job_times.zone(view.job.schedule, view.job.timezone)
        since_us, until_us = self.query.instant("since", zone), self.query.instant("until", zone)
        if since_us is None or not self.query.text("since"):
            raise InvalidRequest("since", "is required", "give a time in RFC 3339 format, such as 2030-01-31T12:00:00Z")
        if (digest := self.query.text("env_sha256") or "") and not self.caller.may("operator"):
            raise Forbidden("env_sha256 can confirm the value of a variable, so it needs the role operator")
        until_us = now_us if until_us is None else min(until_us, now_us)
        return Listing([[_time_json(time) for time in await past_times(service, view, since_us, until_us, digest)]])


def _time_json(time: PastTime) -> PastTimeJson:
    shown: PastTimeJson = {
        "at": instant_text(time.at_us),
        "logical_time": time.logical_text,
        "state": time.state,
        "succeeded": time.has_success,
        "repeats": [
            {"job": job, "run_id": repeat.run_id, "only_failed": repeat.only_failed}
            for job, repeat in time.repeats.items()
        ],
    }
    for job, missing in time.missing.items():
        item: MissingJson = {"job": job, "at": instant_text(missing.at_us), "only_failed": missing.has_yet_to_succeed}
        shown.setdefault("missing", []).append(item)
    if time.is_rescheduled:
        shown["rescheduled"] = True
    if time.history_from_us:
        shown["history_from"] = instant_text(time.history_from_us)
    return shown


class ChainHandler(Handler):
    @operation(Section.RUNS, "viewer", "List the executions of a run and its descendants", OVER_HEADER)
    async def get(self, run_id: str) -> Listing[ExecutionJson]:
        service = self.context.service
        runs = await chain_runs(service, run_id, partial(is_stored, self))
        self.set_header(OVER_HEADER.name, "true" if all(run.is_over for run in runs) else "false")
        return execution_list.of_any_jobs(service, [execution for run in runs for execution in run.executions], 0)
