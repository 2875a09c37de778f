"""The JSON of jobs and their runs. Docstrings and `about` become the descriptions in the document."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from meshcron.api.jobs import job_sets
from meshcron.api.runs import manual_runs
from meshcron.api.schema.execution_json import WAITING
from meshcron.api.schema.fields import NAME_BYTES_MAX
from meshcron.api.schema.job_schema import ANNOTATIONS, JobInput, optional
from meshcron.domain.model import Status, Trigger


def about(text: str, least: float | None = None, most: float | None = None) -> Meta:
    """The meaning of a field, and the bounds of a number."""
    return Meta(description=text, ge=least, le=most)


def one_of(*words: str) -> Meta:
    """The words that a text may be."""
    return Meta(extra_json_schema={"enum": [str(word) for word in words]})


Time = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
Duration = Annotated[str, Meta(examples=["1h30m"])]
Name = Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]
ExecutionStatus = Annotated[str, one_of(*Status, WAITING)]
Texts = dict[str, str]

From = TypedDict("From", {"from": Time})
"""A base class, because `from` is a word of Python."""


Command: Any = optional(
    "Command",
    "A command that runs once. Exactly one of agents, tags and all says where.",
    {"agents": list[str], "all": bool} | {key: kind for key, kind in ANNOTATIONS.items() if key in manual_runs.TAKEN},
)


class Execution(TypedDict):
    """One attempt of a run on one agent."""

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
    output: Annotated[str, about("Lists show the last 4 KiB.")]
    output_truncated: bool
    scheduled_at: Time
    scheduled_until: Annotated[Time, about("The last of several skipped ticks.")]
    count: Annotated[int, about("The ticks that this record stands for. 0 is more than a hundred.")]
    started_at: Time
    finished_at: Time
    lateness_ms: int
    duration_ms: int


class RunInput(TypedDict, total=False):
    env: Annotated[Texts, about("More variables for this run.")]


class RunOnInput(RunInput):
    agents: list[str]


class SeenInput(TypedDict, total=False):
    run_id: Annotated[str, about("The run that you looked at. The answer is 409 if another has failed since.")]


class Run(TypedDict):
    run_id: str
    executions: Annotated[list[str], about("The ids of its open executions.")]


class KilledRun(Run):
    offline: Annotated[Texts, about("The executions whose machine is down, each with the name of the machine.")]


class OpenRun(Run):
    wait_reason: str


class Outcomes(TypedDict):
    success: int
    failed: int
    mended: Annotated[int, about("Failures whose job went well later.")]
    skipped: int


class Count(From, Outcomes):
    """The executions that were due in one step of time."""


class Mark(From):
    """One run, or several good runs that lie close together."""

    to: Time
    status: str
    runs: NotRequired[int]
    run_id: NotRequired[str]
    due: NotRequired[Time]
    mended: NotRequired[bool]


class JobDay(TypedDict):
    job: str
    marks: list[Mark]
    next: list[Time]
    kept_from: NotRequired[Annotated[Time, about("The history has no older runs.")]]


class Tick(TypedDict):
    at: Time


class JobTick(Tick):
    job: str
    usual_ms: NotRequired[int]


class Explanation(TypedDict):
    schedule: str
    timezone: str
    words: str
    next: list[Time]


class Match(TypedDict):
    agents: Annotated[list[str], about("The agents that are alive and have the tags.")]
    take: Annotated[int, about("How many of them would run the job.")]


class ApplyInput(TypedDict):
    jobs: Annotated[list[JobInput], Meta(max_length=job_sets.SET_MAX)]
    dry_run: NotRequired[Annotated[bool, about("Store nothing, and name all errors.")]]
    source: NotRequired[Annotated[str, about("A name that new jobs remember.")]]
    prune: NotRequired[Annotated[list[Name], about("Delete these jobs if this source made them.")]]
    known: NotRequired[Annotated[list[Name], about("Parents that a later request brings.")]]


class Change(TypedDict):
    name: str
    action: Literal["create", "change", "same"]
    fields: Annotated[dict[str, list[Any]], about("The old and the new value of each changed key.")]
    warnings: NotRequired[Annotated[list[str], about("Likely mistakes in the job.")]]


class Mistake(TypedDict):
    message: str
    field: str
    hint: Annotated[str, about("What to do.")]
    column: NotRequired[Annotated[int, about("The place in a wrong schedule.")]]


class JobMistake(Mistake):
    index: int
    name: str


class Applied(TypedDict):
    changes: list[Change]
    errors: list[JobMistake]


class ImportInput(TypedDict):
    crontab: Annotated[str, about("The text of the file.")]
    agent: NotRequired[str]
    timezone: NotRequired[str]
    user: NotRequired[Annotated[str, about("Whose crontab it is. Without a user each line names one.")]]
    cron: NotRequired[Literal["debian", "cronie", "busybox"]]
    environment: NotRequired[Annotated[Texts, about("The variables of the machine, as in /etc/environment.")]]
    ignored: NotRequired[Annotated[str, about("Why cron ignores this file, if it does.")]]
    take_over: NotRequired[Annotated[bool, about("Leave the lines to cron that meshcron cannot run.")]]
    taken: NotRequired[Annotated[list[Name], about("Names that other files of this import use.")]]


class ImportedLine(TypedDict):
    line: int
    kind: str
    job: JobInput
    words: str
    remarks: list[str]


class Imported(TypedDict):
    lines: list[ImportedLine]


class Backup(TypedDict):
    file: Annotated[str, about("The answer of GET /v1/jobs."), Meta(extra_json_schema={"format": "binary"})]
