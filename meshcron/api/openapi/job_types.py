"""The JSON of jobs and their runs. Docstrings and `about` become the descriptions in the document."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from meshcron.api.jobs import job_sets
from meshcron.api.runs import manual_runs
from meshcron.api.runs.executions import WAITING
from meshcron.api.schema import fields, forms, notify_rule
from meshcron.domain.model import CatchUp, Concurrency, OnLost, SecretForm, Status, Trigger, When
from meshcron.domain.notices import JOB_EVENTS


def about(text: str, least: float | None = None, most: float | None = None) -> Meta:
    """The meaning of a field, and the bounds of a number."""
    return Meta(description=text, ge=least, le=most)


def one_of(*words: str) -> Meta:
    """The words that a text may be."""
    return Meta(extra_json_schema={"enum": [str(word) for word in words]})


def optional(name: str, doc: str, types: dict[str, Any]) -> Any:
    """A type in which each of these fields may be missing or null."""
    make: Any = TypedDict
    made = make(name, {key: kind | None for key, kind in types.items()}, total=False)
    made.__doc__ = doc
    return made


Time = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
Duration = Annotated[str, Meta(examples=["1h30m"])]
Name = Annotated[str, Meta(min_length=1, max_length=fields.NAME_BYTES_MAX)]
EventType = Annotated[str, one_of(*JOB_EVENTS)]
ExecutionStatus = Annotated[str, one_of(*Status, WAITING)]
Texts = dict[str, str]

From = TypedDict("From", {"from": Time})
"""A base class, because `from` is a word of Python."""


class NotifyRule(TypedDict, total=False):
    """Who is told of a job. The receivers decide what is missing here."""

    on: list[EventType]
    to: Annotated[list[Name], about("Names of receivers.")]
    after: Annotated[int, about("Tell after this many failures in a row.", 1, notify_rule.AFTER_MAX)]


class Limits(TypedDict, total=False):
    """Limits for all processes of a job together. 0 sets no limit."""

    memory: Annotated[int, about("Bytes.", 0)]
    processes: Annotated[int, Meta(ge=0, le=forms.PROCESSES_MAX)]


class History(TypedDict, total=False):
    """How much of a job's past is kept."""

    runs: Annotated[int, Meta(ge=1, le=forms.HISTORY_RUNS_MAX)]
    days: Annotated[int, Meta(ge=1, le=forms.HISTORY_DAYS_MAX)]


class Definition(TypedDict):
    name: Annotated[Name, about("Letters, digits, _, - and dots.")]
    schedule: Annotated[str, about("Such as 0 3 * * *, @every 10s or @manually.")]
    command: str
    shell: Annotated[bool, about("False splits the command into words and runs it without a shell.")]
    executor: Annotated[str, one_of(*forms.EXECUTORS)]
    executor_config: Annotated[Texts, about("The settings of the executor, under Dkron's names.")]
    run_as_user: str
    cwd: str
    umask: Annotated[str, about("Octal, such as 022. Empty means 077.")]
    env: Texts
    secrets: Annotated[dict[str, SecretForm], about("The secrets that the job gets.")]
    parameters: Annotated[list[str] | None, about("The variables that an operator may set for a run.")]
    payload: Annotated[str, about("Standard input.")]
    timeout: Annotated[Duration, about("0s sets no limit.")]
    success_exit_codes: list[Annotated[int, Meta(ge=0, le=255)]]
    nice: Annotated[int, Meta(ge=0, le=forms.NICE_MAX)]
    limits: Limits
    tags: Annotated[Texts, about("Agents with all these tags run the job. The value web:2 takes two of them.")]
    timezone: Annotated[str, about("Such as Europe/Berlin.")]
    disabled: bool
    starts_at: Time
    expires_at: Time
    paused_until: Time | None
    paused_by: Annotated[str, about("The agent sets this.")]
    blackout: Annotated[list[str], about("Windows in which the job does not run.")]
    skip: Annotated[list[Name], about("Calendars on whose days the job does not run.")]
    weeks: Annotated[int, about("2 is every second week from starts_at.", 0, forms.WEEKS_MAX)] | None
    jitter: Annotated[Duration | None, about("Each tick comes later by up to this time.")]
    crontab_days: Annotated[bool, about("The day fields follow crontab(5).")]
    catch_up: Annotated[CatchUp, about("Which missed ticks run.")]
    start_deadline: Annotated[Duration, about("How late a tick may start.")]
    concurrency: Concurrency
    lock: Annotated[str, about("Jobs with the same lock never overlap.")]
    retries: Annotated[int, Meta(ge=0, le=forms.RETRIES_MAX)]
    retry_delay: Duration
    retry_backoff: Annotated[float, about("The factor from one delay to the next.", 1, forms.BACKOFF_MAX)]
    retry_on: Annotated[Literal["same", "other"], about("Which agent tries again.")]
    on_lost: OnLost
    parent_jobs: Annotated[list[Name], about("The job runs after these jobs.")]
    parent_job: Annotated[str, about("The first of parent_jobs.")]
    when: Annotated[When, about("How the parents must end.")]
    ephemeral: Annotated[bool, about("A success deletes the job.")]
    history: History
    notify: NotifyRule
    displayname: str
    owner: str
    owner_email: str
    metadata: Texts
    processors: dict[str, Texts]


JobInput: Any = optional(
    "JobInput",
    "A job as people write it. A new job needs a name, something to run, and a schedule or a parent. "
    "null means the default.",
    Definition.__annotations__,
)

Command: Any = optional(
    "Command",
    "A command that runs once. Exactly one of agents, tags and all says where.",
    {"agents": list[str], "all": bool}
    | {key: kind for key, kind in Definition.__annotations__.items() if key in manual_runs.TAKEN},
)


class LastRun(TypedDict):
    """The worst outcome of the last finished run."""

    status: str
    agents: list[str]
    others: Annotated[int, about("Agents on which the run ended better.")]


class Seen(TypedDict):
    """Somebody said that the last failure can wait."""

    run_id: str
    by: str
    at: Time


class RecentRun(TypedDict):
    run_id: str
    status: str
    duration_ms: int


class Job(Definition):
    """A job with what the cluster knows of it. You can send it back unchanged."""

    id: Annotated[str, about("The name.")]
    success_count: int
    error_count: int
    last_success: Time
    last_error: Time
    status: Annotated[str, about("running, or how the last execution ended. Empty before the first run.")]
    skip_reason: Annotated[str, about("Why the last tick started on no agent.")]
    wait_reason: Annotated[str, about("Why a run that is due does not start.")]
    waits_for: Annotated[list[str], about("Machines that are down and will make up for a run.")]
    last_run: LastRun
    next: Time
    dependent_jobs: list[str]
    seen: NotRequired[Seen]
    warnings: NotRequired[Annotated[list[str], about("What a write did that is rarely meant.")]]
    words: NotRequired[Annotated[str, about("With ?recent: the schedule in words.")]]
    usual_ms: NotRequired[Annotated[int, about("With ?recent: the median duration of good runs.")]]
    recent: NotRequired[list[RecentRun]]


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
