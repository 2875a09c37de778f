"""Handlers that start, wait for, show and kill runs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, TypedDict

from msgspec.structs import replace

from meshcron.api.base import job_writes
from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import check
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import ETAG, IDEMPOTENCY_KEY, IF_MATCH, PAGE, RUN_ID, Parameter
from meshcron.api.runs import execution_list
from meshcron.api.runs.execution_list import OUTPUT_SIZE_LIMIT
from meshcron.domain.commands import JobResponse
from meshcron.domain.model import uid_of_run
from meshcron.errors import InvalidRequest
from meshcron.formats.api_constants import OVER
from meshcron.service.actions.runs import KillResult, kill_run, run_job
from meshcron.service.reads.executions import is_over
from meshcron.service.schema import fields, forms
from meshcron.service.schema.execution_json import ExecutionJson
from meshcron.service.schema.job_schema import JobJson
from meshcron.service.schema.json_types import Texts, about

WAIT_SECONDS_MAX = 3600.0
"""The limit of `?wait=`. No client holds a connection open for longer."""

VIA_WAIT_SECONDS = 4.0
"""How long `?wait=` may wait in a forwarded request. The other agent gives up after 6 s."""

POLL_SECONDS_MIN = 0.02
POLL_SECONDS_MAX = 0.5
"""The polling interval while waiting for a run. It grows from the minimum to the maximum."""

DISK_SECONDS = 10.0
"""How long a response waits until the end of a run is on disk. A write takes milliseconds."""


OVER_HEADER = Parameter(OVER, Annotated[bool, about("Whether the response is final.")], "response")
WAIT = Parameter("wait", Annotated[float, about("How many seconds to wait for the run to end.", 0, WAIT_SECONDS_MAX)])
RUN_PARAMETERS = (WAIT, IDEMPOTENCY_KEY, ETAG, RUN_ID)


class RunInput(TypedDict, total=False):
    env: Annotated[Texts, about("Additional environment variables for this run.")]


# Keep it beside its base: on Python 3.14, msgspec resolves inherited annotations in the module of the subclass.
class RunOnInput(RunInput):
    agents: list[str]


class RunJson(TypedDict):
    run_id: str
    executions: Annotated[Sequence[str], about("The IDs of its open executions.")]


class KilledRunJson(RunJson):
    offline: Annotated[Texts, about("The executions whose machine is offline, each with the name of the machine.")]


class OpenRunJson(RunJson):
    wait_reason: str


run_operation = operation(
    Section.RUNS, "operator", "Run a job now", *RUN_PARAMETERS, IF_MATCH, optional_body=RunInput, job_tokens=True
)


class StartRunHandler(Handler):
    @run_operation
    async def post(self, name: str) -> JobJson:
        return await start(self, name)


class OpenRunsHandler(Handler):
    @operation(Section.RUNS, "viewer", "List the open runs of a job", *PAGE, job_tokens=True)
    def get(self, name: str) -> Listing[OpenRunJson]:
        """Lists each run with its open executions, as a kill does. A waiting run has none, but may have a reason."""
        service, name = self.context.service, fields.name(name, "name")
        found, reasons = service.runs(name), service.wait_reasons(name)
        return self.table(
            [
                {"run_id": run_id, "executions": public_ids, "wait_reason": reasons.get(run_id, "")}
                for run_id, public_ids in found.items()
            ]
        )


class RunHandler(Handler):
    def job_uid(self) -> int:
        return uid_of_run(self.path_args[0])

    @operation(
        Section.RUNS, "viewer", "List the executions of a run", *PAGE, OUTPUT_SIZE_LIMIT, OVER_HEADER, job_tokens=True
    )
    async def get(self, run_id: str) -> Listing[ExecutionJson]:
        service = self.context.service
        over = await is_over(service, run_id, DISK_SECONDS, self.context.monotonic, self.pause)
        found = service.run(run_id)
        self.set_header(OVER, "true" if over else "false")
        page, limit = self.query.page(execution_list.NATURAL), self.query.whole("output_size_limit")
        return execution_list.of_any_jobs(service, page.of(found), limit, len(found))


class KillRunHandler(Handler):
    @operation(Section.RUNS, "operator", "Kill a run", IDEMPOTENCY_KEY)
    async def post(self, run_id: str) -> KilledRunJson:
        self.context.service.run(run_id)
        return kill_json(await kill_run(self.context.service, self.caller, run_id, key=self.key))


def kill_json(result: KillResult) -> KilledRunJson:
    """The response to a kill."""
    return {"run_id": result.run_id, "executions": result.executions, "offline": result.offline}


async def start(handler: Handler, name: str, on: tuple[str, ...] = ()) -> JobJson:
    """Starts a run and returns the job. `on` names the machines that run it, in place of its tags."""
    service, env = handler.context.service, forms.run_form(handler.optional_body())
    name = fields.name(name, "name")
    if "If-Match" in handler.request.headers:
        check(handler.request.headers, service.job(name).revision)
    seconds = wait_seconds(handler)
    started = await run_job(service, handler.caller, name, env=env, on=on, key=handler.key)
    return await run_response(handler, started, seconds)


async def run_response(handler: Handler, response: JobResponse, seconds: float) -> JobJson:
    """The job of a run that was just started. Waits up to `seconds` for the run to end."""
    if seconds and await _wait(handler, response.run_id, seconds):
        # The job may be gone by now, like an ephemeral job after a success.
        response = replace(response, view=handler.context.service.job_by_uid(response.view.uid) or response.view)
    return job_writes.write_response(handler, response)


async def _wait(handler: Handler, run_id: str, seconds: float) -> bool:
    """Waits for the end of a run, polling less and less often. Returns False on timeout, or if the caller has left."""
    service, monotonic = handler.context.service, handler.context.monotonic
    deadline, pause = monotonic() + seconds, POLL_SECONDS_MIN
    while not await is_over(service, run_id, deadline - monotonic(), monotonic, handler.pause):
        left = deadline - monotonic()
        if left <= 0 or await handler.pause(min(pause, left)):
            return False
        pause = min(pause * 2, POLL_SECONDS_MAX)
    return True


def wait_seconds(handler: Handler) -> float:
    """The validated value of `?wait=`; 0 without it."""
    given = handler.query.text("wait")
    if given is None:
        return 0.0
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", given):
        raise InvalidRequest("wait", "is not a number of seconds", f"0 to {WAIT_SECONDS_MAX:g}")
    wanted = fields.number(0, WAIT_SECONDS_MAX)(float(given), "wait")
    return min(wanted, VIA_WAIT_SECONDS) if handler.auth_result.via else wanted
