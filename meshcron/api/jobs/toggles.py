"""Handlers that disable or enable jobs. An operator may do that, but may not write the field."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import batched
from typing import Annotated, NotRequired, TypedDict

from msgspec.structs import replace

from meshcron.api.base import short
from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import OPEN_SHOWN_MAX, edit, edit_warnings, write_response
from meshcron.api.base.operation import Section, operation
from meshcron.api.base.parameters import JOB_EDIT
from meshcron.containment import attempt
from meshcron.domain.commands import JobResponse, JobView
from meshcron.errors import InvalidRequest, MissingField
from meshcron.pacing import paced
from meshcron.service.actions.delivery import wait_for_delivery
from meshcron.service.actions.jobs import set_disabled
from meshcron.service.actions.write_series import CONCURRENT_WRITES, WriteSeries
from meshcron.service.advice.writes import blocked_children, managed_by_apply, not_checked
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.schema.job_schema import JobJson
from meshcron.service.schema.json_types import Name, about


class ToggleInput(TypedDict):
    jobs: Annotated[list[Name], about(f"At most {fields.ITEMS_MAX}. If one does not exist, nothing is changed.")]
    disabled: bool


class ToggledJson(TypedDict):
    jobs: list[JobJson]
    open: Annotated[dict[str, list[str]], about("The open executions of each changed job that has any.")]
    warnings: NotRequired[Annotated[list[str], about("The machines of standalone jobs that lack the change.")]]


class ToggleHandler(Handler):
    @operation(
        Section.JOBS, "operator", "Disable or enable a job", *JOB_EDIT, short=short.toggled_job, user_tokens="own_job"
    )
    async def post(self, name: str) -> JobJson:
        stored = self.context.service.find_job(name)
        result = await edit(self, fields.name(name, "name"), lambda job: replace(job, disabled=not job.disabled))
        behind = await wait_for_delivery(self.context.service, [result.view.uid], stops=result.view.job.disabled)
        return write_response(self, result, behind, _advice(self, stored, result))


class ToggleManyHandler(Handler):
    @operation(Section.JOB_SETS, "operator", "Disable or enable several jobs", body=ToggleInput, user_tokens="checked")
    async def post(self) -> ToggledJson:
        """Jobs that are already in that state stay as they are, so the request can be repeated."""
        service, body = self.context.service, self.body()
        for key in ToggleInput.__annotations__:
            if body.get(key) is None:
                raise MissingField(key, 'send a body such as {"jobs": ["backup"], "disabled": true}')
        names = list(dict.fromkeys(fields.items(body["jobs"], "jobs", fields.name)))
        if not names:
            raise InvalidRequest("jobs", "is empty", "name at least one job")
        disabled = fields.flag(body["disabled"], "disabled")
        for name in names:
            self.ownership.check_visible(name)
        stored = {view.job.name: view for view in service.jobs(names) if view.job.disabled is not disabled}

        series, caller, written = WriteSeries(), self.caller, dict[str, JobResponse]()

        async def write(name: str) -> JobResponse:
            written[name] = await set_disabled(service, caller, name, disabled=disabled)
            return written[name]

        for batch in batched(stored, CONCURRENT_WRITES, strict=False):
            await series.write(*map(write, batch))
        behind = await wait_for_delivery(service, [view.uid for view in service.jobs(names)], stops=disabled)

        def with_warnings(view: JobView) -> JsonObject:
            name = view.job.name
            warnings: list[str] = []
            if name in written:
                attempt(self.job_errors, name, warnings.extend, _advice(self, stored[name], written[name]))
            warnings += [not_checked(cause)] if (cause := self.job_errors.get(name)) else []
            return {"warnings": warnings} if warnings else {}

        result: ToggledJson = {
            "jobs": [job async for job in paced(self.context.job_lists.rendered(names, {}, with_warnings))],
            "open": {
                name: list(response.open_executions[:OPEN_SHOWN_MAX])
                for name, response in written.items()
                if response.open_executions
            },
        }
        return result | {"warnings": behind} if behind else result


def _advice(handler: Handler, stored: JobView | None, response: JobResponse) -> Iterator[str]:
    service, job = handler.context.service, response.view.job
    yield from managed_by_apply(job) + blocked_children(service, job)
    yield from edit_warnings(handler, stored, response)
