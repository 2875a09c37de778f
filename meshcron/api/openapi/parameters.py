"""Query parameters and headers, each described once. An operation names those that it uses."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from meshcron.api.base import job_list, parameters
from meshcron.api.cluster import audit, cluster
from meshcron.api.jobs import jobs, upcoming
from meshcron.api.openapi.job_types import Duration, ExecutionStatus, Name, Texts, Time, about, one_of
from meshcron.api.runs import counts, runs

JobStatus = Annotated[str, one_of(*job_list.STATUSES)]

QUERY: dict[str, object] = {
    "_start": Annotated[int, about("The first item, counted from 0.", 0)],
    "_end": Annotated[int, about("The first item after the page.", 0)],
    "_sort": Annotated[str, about("The column to sort by.")],
    "_order": Literal["ASC", "DESC"],
    "q": Annotated[str, about("A part of name or displayname.")],
    "id": Annotated[list[Name], about("Only these jobs.")],
    "status:job": Annotated[JobStatus, about("How the last execution ended.")],
    "state": Annotated[JobStatus, about("The worst outcome of the last run.")],
    "disabled": bool,
    "no_agent": Annotated[bool, about("No agent that is alive has the job's tags.")],
    "tags": Annotated[Texts, about("Written as tags[KEY]=VALUE.")],
    "metadata": Annotated[Texts, about("Written as metadata[KEY]=VALUE.")],
    "recent": Annotated[int, about("Add this many runs to each job.", 1, jobs.RECENT_MAX)],
    "runoncreate": Annotated[Literal["true"], about("Run the job at once.")],
    "wait": Annotated[float, about("Seconds to wait for the end of the run.", 0, runs.WAIT_SECONDS_MAX)],
    "output_size_limit": Annotated[int, about("Show only this many last bytes of each output.", 0)],
    "offset": Annotated[int, about("The first byte.", 0)],
    "follow": Annotated[bool, about("Go on until the execution ends.")],
    "piece": Annotated[bool, about("Answer with at most 64 KiB.")],
    "job": Name,
    "agent": str,
    "status": ExecutionStatus,
    "since": Time,
    "until": Time,
    "from": Time,
    "to": Time,
    "step": Annotated[Duration, about("The time that one row covers.")],
    "days": Annotated[int, about("How many days to count, including today.", 1, counts.DAYS_MAX)],
    "hours": Annotated[int, about("How far to look ahead.", 1, upcoming.HOURS_MAX)],
    "schedule": Annotated[str, Meta(examples=["0 3 * * *"])],
    "timezone": str,
    "name:explain": Annotated[str, about("The job's name, for schedules that depend on it.")],
    "count:explain": Annotated[int, Meta(ge=1, le=cluster.TICKS_MAX)],
    "count": Annotated[int, Meta(ge=1, le=upcoming.TICKS_MAX)],
    "name": Annotated[list[Name], about("Only these jobs.")],
    "source": Annotated[str, about("Only the jobs that apply made for this source.")],
    "jobs": Annotated[bool, about("false leaves out the metrics of single jobs.")],
    "name:audit": Annotated[str, about("The job or other thing that was changed.")],
    "who": Annotated[str, about("The name of a token or user.")],
    "action": Annotated[str, about("The beginning of an action, such as job or job.delete.")],
    "before": Annotated[int, about("Only changes before this id.", 1)],
    "count:audit": Annotated[int, Meta(ge=1, le=audit.COUNT_MAX)],
    "dry_run": Annotated[bool, about("Store nothing.")],
}
"""A word after a colon tells two meanings of one name apart."""

REQUIRED = frozenset({"schedule"})

REQUEST_HEADERS: dict[str, object] = {
    "Idempotency-Key": Annotated[
        str, about("A repeated write happens once."), Meta(max_length=parameters.KEY_CHARS_MAX)
    ],
    "If-Match": Annotated[str, about("The job must have this ETag.")],
    "If-None-Match": Annotated[str, about("The job must not have this ETag. * is any.")],
    "Last-Event-ID": Annotated[str, about("Go on after this event.")],
}

ANSWER_HEADERS: dict[str, object] = {
    "ETag": Annotated[str, about("The revision of the job.")],
    "Location": Annotated[str, about("The path of what was stored.")],
    "X-Total-Count": Annotated[int, about("The length of the whole list.")],
    "X-Meshcron-From": Annotated[Time, about("The first tick that the change holds for.")],
    "X-Meshcron-Open": Annotated[str, about("The executions that are still open.")],
    "X-Meshcron-Run": Annotated[str, about("The id of the new run.")],
    "X-Meshcron-Over": Annotated[bool, about("Nothing more will come.")],
    "X-Meshcron-Offset": Annotated[int, about("Where the next piece begins.")],
}
