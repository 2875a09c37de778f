"""The result of a run, or of a run and its descendants, as the API shows it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.domain.exit_codes import JOB_FAILED, result_of
from meshcron.domain.model import Execution, Status, uid_of_run
from meshcron.domain.notices import HIDDEN
from meshcron.domain.reasons import CUSTOM_PARENT, reworded
from meshcron.domain.results import worst
from meshcron.service.reads.chain_runs import ChainRun, left_out
from meshcron.service.schema.execution_json import WAITING, ExecutionStatus, execution_json
from meshcron.service.schema.json_types import about
from meshcron.service.schema.without_work import hide_in_reasons


class ChainRunJson(TypedDict):
    """The result of one job in a chain."""

    job_name: str
    run_id: Annotated[str, about("Empty if the job was not triggered.")]
    status: ExecutionStatus
    exit_code: int | None
    reason: Annotated[str, about("Why it was skipped.")]


class RunResultJson(TypedDict):
    """The result of a run on all its machines, after all retries."""

    over: bool
    status: ExecutionStatus
    exit_code: Annotated[int | None, about("The exit code of meshcron run --wait. Null until the run is over.")]
    runs: NotRequired[Annotated[list[ChainRunJson], about("With chain: the run and its descendants, parents first.")]]


NOT_OVER: RunResultJson = {"over": False, "status": "running", "exit_code": None}

LEFT_UNDONE: RunResultJson = {"over": True, "status": "skipped", "exit_code": JOB_FAILED}
"""The result of a descendant that is paused or deleted, or was not triggered."""


def run_result(executions: Sequence[Execution]) -> RunResultJson:
    """The result of a run that has no open execution. It may still wait for an offline machine."""
    if not executions:
        return NOT_OVER
    attempts = {execution.public_id: execution.as_attempt for execution in executions}
    shown = [execution_json(execution, "", "") for execution in executions]
    status, code = result_of(shown, lambda execution: attempts[execution["id"]])
    return NOT_OVER if status == WAITING else {"over": True, "status": status, "exit_code": code}


def chain_result(handler: Handler, runs: Sequence[ChainRun]) -> RunResultJson:
    """The worst result of a run and its descendants. A child that was not triggered counts as skipped."""
    shown, succeeded = list[ChainRunJson](), list[ChainRun]()
    for run in runs:
        if shown and run.is_over and not run.executions:
            continue  # its job has several parents, and the round was not complete
        if shown and run.obstacle:
            result, reason = LEFT_UNDONE, run.obstacle
        else:
            result = run_result(run.executions) if run.is_over else NOT_OVER
            reason = _skip_reason(handler, run) if result["status"] == "skipped" else ""
        shown.append(_job_result(handler, uid_of_run(run.run_id), run.run_id, result, reason))
        if result["status"] == "success":
            succeeded.append(run)
    if any(job["exit_code"] is None for job in shown):
        return NOT_OVER | {"runs": shown}

    for child, reason in left_out(handler.context.service, runs, succeeded):
        shown.append(_job_result(handler, child.uid, "", LEFT_UNDONE, reason))
    deciding = [job for job in shown if job["exit_code"]] or shown[:1]
    status = worst(job["status"] for job in deciding)
    first = next(job for job in deciding if job["status"] == status)
    return {"over": True, "status": first["status"], "exit_code": first["exit_code"], "runs": shown}


def _job_result(handler: Handler, uid: int, run_id: str, result: RunResultJson, reason: str) -> ChainRunJson:
    service = handler.context.service
    view = service.job_by_uid(uid)
    is_visible = handler.ownership.is_visible(view.job) if view else not handler.caller.account
    return {
        "job_name": service.job_name(uid) if is_visible else HIDDEN,
        "run_id": run_id,
        "status": result["status"],
        "exit_code": result["exit_code"],
        "reason": reason,
    }


def _skip_reason(handler: Handler, run: ChainRun) -> str:
    """A stored reason can quote the output of a check, so it needs access to its job."""
    skip = next(execution for execution in run.executions if execution.status is Status.SKIPPED)
    caller, view = handler.caller, handler.context.service.job_by_uid(skip.uid)
    may_read = view and handler.ownership.is_visible(view.job) if caller.jobs is None else skip.uid in caller.jobs
    if not (may_read or skip.reason == CUSTOM_PARENT):
        return ""
    shown = {"reason": reworded(skip.reason)}
    return str((hide_in_reasons(shown) if handler.has_job_token else shown)["reason"])
