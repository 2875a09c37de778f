"""Handlers that repeat a run, or run a job for a past time."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.limits import MACHINES, Limit
from meshcron.api.base.operation import Section, operation
from meshcron.api.runs import runs
from meshcron.api.runs.manual_runs import agents_of, refuse_unknown_keys
from meshcron.api.runs.waiting import WaitingHandler
from meshcron.domain.commands import JobResponse
from meshcron.domain.run_marks import is_backfill_run
from meshcron.domain.run_variables import Run, as_of_us
from meshcron.service.actions import reruns
from meshcron.service.caller import Caller
from meshcron.service.schema import fields, forms, job_times
from meshcron.service.schema.job_schema import JobJson
from meshcron.service.schema.json_types import Texts, Time, about
from meshcron.service.service import Service
from meshcron.text.times import instant_text

RERUN_LIMIT = Limit(("only_failed", *MACHINES), 'send {"only_failed": true} in the body', ("only_failed",))
MACHINE_LIMIT = Limit(runs.MACHINE_LIMIT.names, 'send {"agents": ["web2"]} in the body', ("agents",))


class RerunInput(TypedDict, total=False):
    only_failed: Annotated[bool, about("Run only on the machines where the run failed.")]


class RunAsOfInput(TypedDict):
    time: Annotated[Time, about("The run's MESHCRON_SCHEDULED_AT. It must not be in the future.")]
    env: NotRequired[Annotated[Texts, about("Additional environment variables for this run.")]]
    agents: NotRequired[Annotated[list[str], about("The machines that run it, in place of the job's tags.")]]


class RerunHandler(WaitingHandler):
    @operation(
        Section.RUNS, "operator", "Repeat a run", *runs.RUN_PARAMETERS, optional_body=RerunInput, limits=[RERUN_LIMIT]
    )
    async def post(self, run_id: str) -> JobJson:
        body = self.optional_body()
        refuse_unknown_keys(body, RerunInput.__annotations__)
        only_failed = body.get("only_failed") is not None and fields.flag(body["only_failed"], "only_failed")
        return await _start(self, partial(reruns.plan_rerun, run_id=run_id, only_failed=only_failed))


class RunAsOfHandler(WaitingHandler):
    @operation(
        Section.RUNS,
        "operator",
        "Run a job for a past time",
        *runs.RUN_PARAMETERS,
        body=RunAsOfInput,
        limits=[MACHINE_LIMIT],
    )
    async def post(self, name: str) -> JobJson:
        body, name = self.body(), fields.name(name, "name")
        refuse_unknown_keys(body, RunAsOfInput.__annotations__)
        env = forms.run_form(body)
        on = () if body.get("agents") is None else agents_of(body["agents"])

        def make_plan(service: Service, caller: Caller) -> reruns.Rerun:
            job = service.job(name).job
            time_us = fields.instant(body.get("time"), "time", job_times.zone(job.schedule, job.timezone))
            return reruns.plan_as_of(service, caller, name, time_us, env=env, on=on)

        return await _start(self, make_plan)


async def _start(handler: WaitingHandler, make_plan: Callable[[Service, Caller], reruns.Rerun]) -> JobJson:
    service, seconds, warnings = handler.context.service, handler.wait_seconds(), list[str]()

    async def plan_and_start() -> JobResponse:
        plan = make_plan(service, handler.caller)
        warnings.extend(plan.warnings)
        return await reruns.start(service, handler.caller, plan, key=handler.key)

    started = await service.or_first_response(handler.key, plan_and_start())
    time_us = _as_of_us(service, started.run_id)
    job = await runs.run_response(handler, started, seconds, warnings)
    if time_us:
        job["as_of"] = instant_text(time_us)
    return job | {"backfill": is_backfill_run(started.run_id)}


def _as_of_us(service: Service, run_id: str) -> int:
    """The time of a run; 0 if its records were deleted. A request with a used key may name another time than its run.

    Memory comes first, because it may be one write ahead of the disk.
    """
    catalog = service.catalog
    records: list[Run] = [
        *catalog.waiting_of(run_id),
        *(catalog.open[execution_id] for execution_id in catalog.run_open.get(run_id, ())),
    ]
    return max((as_of_us(record.env) for record in records or service.tables.run_executions(run_id)), default=0)
