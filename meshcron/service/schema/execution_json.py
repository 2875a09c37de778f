"""The JSON of executions and of upcoming ticks."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from msgspec import Meta

from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.model import Execution, Status, Trigger, run_group
from meshcron.domain.run_variables import LOGICAL_TIME, as_of_us
from meshcron.service.schema.json_types import Time, about, one_of
from meshcron.text.times import instant_text

WAITING = "waiting"
"""The status shown for an armed execution that is due but cannot start yet."""

ExecutionStatus = Annotated[str, one_of(*Status, WAITING)]


class ExecutionJson(TypedDict):
    """One attempt of a run on one machine."""

    id: str
    job_name: str
    node_name: str
    run_id: str
    group: Annotated[int, about("The run as a number above 2^53."), Meta(extra_json_schema={"format": "int64"})]
    attempt: int
    trigger: Trigger
    status: ExecutionStatus
    success: bool
    reason: str
    exit_code: int | None
    signal: int | None
    output: Annotated[str, about("Lists show only the last 4 KiB.")]
    output_truncated: bool
    scheduled_at: Annotated[Time | None, about("null only after an internal error, which the reason names.")]
    scheduled_until: Annotated[Time | None, about("The last of several skipped ticks.")]
    count: Annotated[int, about("The number of ticks that this record covers. 0 means more than 100.")]
    started_at: Time
    finished_at: Time
    lateness_ms: int | None
    duration_ms: int
    warning_exit_code: NotRequired[Annotated[int, about("Set for a success with a warning.")]]
    as_of: NotRequired[Annotated[Time, about("Its MESHCRON_SCHEDULED_AT, if it runs for a past time.")]]
    logical_time: NotRequired[Annotated[Time, about("Its MESHCRON_LOGICAL_TIME, if it has one.")]]
    backfill: NotRequired[Annotated[bool, about("Set for a run without effect on the job's status.")]]
    cpu_ms: NotRequired[Annotated[int, about("The CPU time of its processes, if it is known.")]]
    peak_memory_bytes: NotRequired[Annotated[int, about("The peak memory of its largest process, if it is known.")]]


class TickJson(TypedDict):
    at: Time


class JobTickJson(TickJson):
    job: str
    usual_ms: NotRequired[int]
    error: NotRequired[Annotated[str, about("An internal error. Later runs of the job may be missing.")]]


def execution_status(found: Execution) -> str:
    """The status of an execution. An armed execution with a reason is `waiting`: it is due but cannot start yet."""
    return WAITING if found.status is Status.ARMED and found.reason and not found.stop else str(found.status)


def execution_json(
    found: Execution, job_name: str, output: str | None = None, output_limit: int | None = None
) -> ExecutionJson:
    """An execution: Dkron's six original keys, its later ones, and what only meshcron knows.

    `output` is the text to show where more than the recorded tail is at hand. `output_limit` keeps its last bytes, on
    a character boundary.
    """
    whole = found.output_bytes <= OUTPUT_TAIL_BYTES if output is None else True
    text = found.output_tail if output is None else output
    shown_output = text if output_limit is None else last_bytes(text, output_limit)
    started, finished = found.started_wall_us, found.finished_wall_us
    shown: ExecutionJson = {
        "id": found.public_id,
        "job_name": job_name,
        "started_at": instant_text(started),
        "finished_at": instant_text(finished or _ended_without_process_us(found)),
        "success": found.status is Status.SUCCESS,
        "output": shown_output,
        "output_truncated": found.output_truncated or not whole or len(shown_output) < len(text),
        "node_name": found.agent,
        "group": run_group(found.run_id),
        "run_id": found.run_id,
        "attempt": found.attempt,
        "status": execution_status(found),
        "reason": found.reason,
        "trigger": found.trigger,
        "exit_code": found.exit_code,
        "signal": found.signal,
        "scheduled_at": instant_text(found.scheduled_wall_us),
        "scheduled_until": instant_text(found.until_wall_us),
        "count": found.count,
        "lateness_ms": (started - found.scheduled_wall_us) // 1000 if started else 0,
        "duration_ms": (finished - started) // 1000 if started and finished else 0,
    }
    if found.warning_code is not None:
        shown["warning_exit_code"] = found.warning_code
    if time_us := as_of_us(found.env):
        shown["as_of"] = instant_text(time_us)
    if found.env and LOGICAL_TIME in found.env:
        shown["logical_time"] = found.env[LOGICAL_TIME]
    if found.is_backfill:
        shown["backfill"] = True
    if found.usage:
        shown["cpu_ms"] = found.usage.cpu_us // 1000
        if found.usage.peak_memory_bytes:
            shown["peak_memory_bytes"] = found.usage.peak_memory_bytes
    return shown


def _ended_without_process_us(found: Execution) -> int:
    """The last known time of a final execution whose end no process reported. To clients, 0 means "still running"."""
    return max(found.started_wall_us, found.scheduled_wall_us, found.until_wall_us) if found.status.final else 0


def last_bytes(text: str, most: int) -> str:
    """The end of a text, at most so many bytes of UTF-8, cut between characters."""
    encoded = text.encode("utf-8", "replace")
    if len(encoded) <= most:
        return text
    return encoded[len(encoded) - most :].decode("utf-8", "ignore")
