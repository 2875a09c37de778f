"""Restores the definition that a job had before a change in the audit log."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from meshcron.domain.acknowledgment import SEEN
from meshcron.domain.commands import JobView
from meshcron.domain.model import Job
from meshcron.errors import Conflict, InvalidRequest, NotFound, PreconditionFailed
from meshcron.pacing import paced
from meshcron.service.actions.job_sets import Change, JobSet, difference
from meshcron.service.actions.jobs import NO_JOB, Precondition, save_job
from meshcron.service.advice import timing
from meshcron.service.advice.remedies import Advice
from meshcron.service.advice.review import Review
from meshcron.service.advice.writes import managed_by_apply, runs_of_deleted
from meshcron.service.caller import Caller
from meshcron.service.edits import with_current_state
from meshcron.service.job_metadata import is_managed
from meshcron.service.reads.changes import Step, obstacle, steps
from meshcron.service.reads.executions import definition_of, with_edit
from meshcron.service.schema.job_files import compact
from meshcron.service.service import Service

PRUNED_AGAIN = '"meshcron apply --prune" deletes a restored job again, unless you add it to its file'


class Revert(NamedTuple):
    """The definition to store, and how it differs from the job at `revision`."""

    job: Job
    revision: int
    change: Change
    advice: list[Advice]
    was_enabled: bool = False
    """Whether a deleted job was enabled. It is restored as disabled."""
    missing_parents: tuple[str, ...] = ()
    """The jobs to restore first. They are no error in a preview, so that a whole chain can be previewed."""

    @property
    def warnings(self) -> list[str]:
        """The advice, in the words of `meshcron set`."""
        return [advice.message(self.job.name, "command") for advice in self.advice]


async def preview(service: Service, id_: str) -> Revert:
    """What `revert` would do. Raises NotFound, Conflict, InvalidRequest."""
    plan = await _plan(service, id_)
    if plan.revision == NO_JOB and service.find_job(plan.job.name):
        raise _name_in_use(plan.job)
    missing = tuple(name for name in plan.job.parent_jobs if not service.find_job(name))
    _validate(service, plan.job, missing)
    return plan._replace(missing_parents=missing)


async def revert(service: Service, caller: Caller, id_: str, precondition: Precondition, key: str = "") -> Revert:
    """Reverts a change. The result has the new revision. Raises the errors of `preview`, and PreconditionFailed."""
    plan = await _plan(service, id_)
    _validate(service, plan.job, ())
    required = precondition(plan.revision)
    revision = plan.revision if required is None else required
    if plan.revision == NO_JOB != revision:  # this must never replace another job with the same name
        raise PreconditionFailed("a deleted job has no revision; omit If-Match")
    if plan.change.action == "same" and revision == plan.revision:
        return plan
    try:  # the leader checks the revision and the name, because it recognizes a repeated request
        saved = await save_job(service, caller, plan.job, plan.job, if_revision=revision, from_file=True, key=key)
    except PreconditionFailed:
        if plan.revision == NO_JOB:
            raise _name_in_use(plan.job) from None
        raise PreconditionFailed(f"{plan.job.name!r} was changed in the meantime; review the revert again") from None
    return plan._replace(revision=saved.view.revision)


async def _plan(service: Service, id_: str) -> Revert:
    index, history, target = service.index(), list[Step](), None
    async for step in steps(service):
        history.append(step)
        if str(step.record.index) == id_:
            target = step
            if why := obstacle(step):
                raise Conflict("name", why)
            if step.action == "delete" and step.old:
                return _undeletion(service, step.old)
    if target is None:
        raise NotFound("change", id_, '"meshcron changes" lists those that the audit log still has')
    view = service.job_by_uid(target.job.uid)
    if view is None or view.revision > index:
        raise Conflict("name", f"{target.job.name!r} is being changed by another request", "try again")
    own = [step for step in history if step.job == target.job and step.action != "rename"]
    job = await _definition_before(service, view, own, target)
    change = difference(view.job, job)
    if not change.fields:
        return Revert(job, view.revision, change, [])
    advice = Review(service, hints=False).of_planned(job, {key: new for key, (_, new) in change.fields.items()})
    advice += timing.of_edit(service, view.job, job)
    return Revert(job, view.revision, change, advice + [Advice("", text) for text in managed_by_apply(job)])


def _undeletion(service: Service, old: Job) -> Revert:
    metadata = {key: value for key, value in (old.metadata or {}).items() if key != SEEN}
    job = replace(old, disabled=True, metadata=metadata or None)
    change = Change(job.name, "create", {key: (None, value) for key, value in compact(job).items() if key != "name"})
    advice = Review(service, hints=False).of_planned(old) + runs_of_deleted(service, job.name)
    advice += [Advice("", PRUNED_AGAIN)] if is_managed(job) else []
    return Revert(job, NO_JOB, change, advice, was_enabled=not old.disabled)


async def _definition_before(service: Service, view: JobView, own: Sequence[Step], target: Step) -> Job:
    """Undoes the edits of a job (`own`, newest first) up to `target`. Raises Conflict if one may be missing.

    None is missing if the revisions link up. But saving an unchanged job makes a revision without a record, and old
    records name no revision. The result then counts only if replaying the edits since the job's creation confirms it.
    """
    count, job, remedy = own.index(target) + 1, view.job, "edit the job instead"
    async for step in paced(own[:count]):
        if not (step.old and step.new):
            raise Conflict("name", f"the later change {step.record.index} was too large for the audit log", remedy)
        job = with_edit(job, step.new, step.old)
    job = with_current_state(job, view.job)
    if await definition_of(service, view, target.record.index):
        return job
    replayed = own[-1].new if own[-1].action == "create" else None
    async for step in paced(reversed(own[count:-1])):
        replayed = replayed and step.old and step.new and with_edit(replayed, step.old, step.new)
    if replayed is None or with_current_state(replayed, view.job) != job:
        raise Conflict("name", f"the audit log has a gap: a later revision of {job.name!r} has no record", remedy)
    return job


def _validate(service: Service, job: Job, future_parents: Sequence[str]) -> None:
    """Checks a job as `apply` does. Its secrets, calendars, receivers or parents may be gone."""
    jobs = JobSet(service, "", future_parents, is_restore=True)
    jobs.add(0, json.loads(json.dumps(compact(job))))
    jobs.reject_cycles()
    for error in jobs.errors:
        raise InvalidRequest(error["field"], error["message"], error["hint"])


def _name_in_use(job: Job) -> Conflict:
    return Conflict("name", f"a job named {job.name!r} already exists", "unless you have restored it, rename it first")
