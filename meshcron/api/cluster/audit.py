"""Serves the audit log, and lists and reverts its changes of jobs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, TypedDict

from msgspec import Meta

from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import precondition
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import ETAG, IDEMPOTENCY_KEY, IF_MATCH, Parameter
from meshcron.pacing import batches
from meshcron.service.actions.delivery import wait_for_delivery
from meshcron.service.actions.reverts import preview, revert
from meshcron.service.advice.writes import dispatched_runs
from meshcron.service.reads.audit import PAGE_ROWS, AuditEntry, search
from meshcron.service.reads.changes import JobChange, job_changes
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import about

COUNT_DEFAULT = 100
COUNT_MAX = 1000

PAGING = (
    Parameter("before", Annotated[int, about("Only changes before this ID.", 1)]),
    Parameter("count", Annotated[int, Meta(ge=1, le=COUNT_MAX)]),
)


class AuditHandler(Handler):
    @operation(
        Section.MONITORING,
        "admin",
        "List the audit log, newest first",
        Parameter(
            "name", Annotated[str, about("A job, machine or other object, in any letter case. Follows renames.")]
        ),
        Parameter("who", Annotated[str, about("A token with its devices, a device or a user, in any letter case.")]),
        Parameter("action", Annotated[str, about("A prefix of the action, such as job or job.delete.")]),
        *PAGING,
    )
    async def get(self) -> Listing[AuditEntry]:
        count = self.query.whole("count", 1, COUNT_MAX) or COUNT_DEFAULT
        found = await search(self.context.service, self.query, count)
        return Listing(found[at : at + PAGE_ROWS] for at in range(0, len(found), PAGE_ROWS))


class RevertInput(TypedDict, total=False):
    dry_run: Annotated[bool, about("Store nothing. Send the ETag of the response as If-Match to confirm.")]


class RevertJson(TypedDict):
    name: str
    action: Literal["create", "change", "same"]
    fields: Annotated[Mapping[str, Sequence[Any]], about("The current and the restored value of each changed key.")]
    was_enabled: Annotated[bool, about("Whether a deleted job was enabled. It is restored as disabled.")]
    missing_parents: Annotated[Sequence[str], about("In a dry run: the jobs that must be restored first.")]
    warnings: list[str]


class ChangesHandler(Handler):
    @operation(
        Section.JOBS,
        "editor",
        "List the changes of jobs, newest first",
        Parameter("name", Annotated[str, about("The current name of a job, or the last name of a deleted job.")]),
        Parameter("action", Literal["create", "change", "rename", "delete"]),
        *PAGING,
    )
    async def get(self) -> Listing[JobChange]:
        count = self.query.whole("count", 1, COUNT_MAX) or COUNT_DEFAULT
        return Listing(batches(await job_changes(self.context.service, self.caller, self.query, count)))


class RevertHandler(Handler):
    @operation(Section.JOBS, "admin", "Revert a change", IDEMPOTENCY_KEY, IF_MATCH, ETAG, optional_body=RevertInput)
    async def post(self, id_: str) -> RevertJson:
        """Restores the job's definition from before the change. This also undoes later edits."""
        service, body, late = self.context.service, self.optional_body(), list[str]()
        unknown = body.keys() - RevertInput.__annotations__.keys()
        if fields.flag(body.get("dry_run") or False, "dry_run"):
            result = await preview(service, id_)
        else:
            result = await revert(service, self.caller, id_, precondition(self.request.headers), self.key)
            late = dispatched_runs(service, result.job)
            late += await wait_for_delivery(service, [service.job_uid(result.job.name)])
        ignored = ["the body has fields other than dry_run, which are ignored"] if unknown else []
        if result.revision:
            self.set_header("ETag", f'"{result.revision}"')
        return {
            "name": result.job.name,
            "action": result.change.action,
            "fields": result.change.fields,
            "was_enabled": result.was_enabled,
            "missing_parents": result.missing_parents,
            "warnings": result.warnings + late + ignored,
        }
