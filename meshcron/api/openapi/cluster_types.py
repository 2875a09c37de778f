"""The JSON of the cluster and of what it stores beside jobs: pauses, calendars, receivers, secrets and tokens."""

from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import Meta

from meshcron.api.cluster import secrets
from meshcron.api.openapi.job_types import (
    Duration,
    JobTick,
    Name,
    Outcomes,
    Texts,
    Time,
    about,
    one_of,
)
from meshcron.domain.invitations import InvitationState
from meshcron.domain.model import SECRET_BYTES_MAX
from meshcron.domain.notices import FORMATS, RECEIVER_EVENTS
from meshcron.formats.api_constants import MEMBER_STATUS, RECEIVER_KINDS

Kind = Annotated[str, one_of(*RECEIVER_KINDS)]
Outcome = Literal["ok", "failed"]


class Member(TypedDict):
    """An agent of the cluster. The capitalised names are Dkron's. null means that this agent was not told."""

    Name: str
    Addr: str
    Port: int
    Tags: Texts
    Status: int
    ProtocolMin: int
    ProtocolMax: int
    ProtocolCur: int
    DelegateMin: int
    DelegateMax: int
    DelegateCur: int
    id: str
    statusText: Annotated[str, one_of(*MEMBER_STATUS.values(), "unknown")]
    voter: bool
    leader: bool
    version: str
    url: Annotated[str, about("Empty if only its own machine reaches its API.")]
    facts: Annotated[Texts, about("Tags that the agent sets itself.")]
    assigned_tags: Annotated[Texts, about("Those of Tags that an admin has assigned.")]
    running: int
    slots: Annotated[int | None, about("How many processes it may run at once.")]
    cpus: int | None
    load: float | None
    started_at: Time | None
    heard_ms: Annotated[int | None, about("How long ago this agent heard it.")]
    clock_skew_ms: Annotated[int, about("How far its clock is ahead.")]


TagChanges = Annotated[dict[str, str | None], about("The tags to assign, such as role: web. null removes a tag.")]


class Named(TypedDict):
    id: str
    name: str


class Leaving(Named):
    leaving: bool


class Leading(TypedDict):
    leader: bool


class Health(TypedDict):
    status: Literal["healthy", "ready"]


class Mesh(TypedDict):
    """The cluster as this agent sees it."""

    cluster: str
    fingerprint: str
    leader: Annotated[str, about("Empty while nobody leads.")]
    term: int
    generation: int
    protocol: int
    members: int
    voters: int
    alive: int
    leaving: int
    left: int
    failed: int
    commit_index: int
    applied_index: int
    jobs: int
    open_executions: int
    paused: bool
    encrypted: bool
    started_at: Time
    last_backup: Annotated[Time | None, about("Null before the first backup, and on a machine without the log.")]
    warnings: list[str]


class LastBackup(TypedDict):
    taken_at: Time


class Agent(TypedDict):
    name: str
    version: str


class Status(TypedDict):
    agent: Agent
    tags: Texts
    mesh: Mesh
    serf: Annotated[Texts, about("The values of mesh as texts, for Dkron's clients.")]


class Variables(TypedDict):
    cmdline: list[str]
    node: str
    memstats: Annotated[dict[str, int], about("Sys is the peak resident memory in bytes.")]
    mesh: Mesh


class JobCounts(TypedDict):
    total: int
    disabled: int
    failed: int


class MemberCounts(TypedDict):
    total: int
    alive: int
    voters: int


class Today(Outcomes):
    since: Time


class DayCounts(TypedDict):
    date: Annotated[Time, about("Midnight in UTC.")]
    success_count: int
    failed_count: int


class Stats(TypedDict):
    jobs: JobCounts
    running: int
    today: Today
    next: JobTick | None
    members: MemberCounts
    paused: bool
    stats: Annotated[list[DayCounts], about("The executions of each day, oldest first.")]


class PauseTarget(TypedDict, total=False):
    """Without a tag and jobs the whole cluster is meant."""

    tag: Annotated[str, about("The machines with this tag, such as role=web.")]
    jobs: list[Name]


PauseEnd = TypedDict("PauseEnd", {"until": Time, "for": Duration}, total=False)


class PauseInput(PauseTarget, PauseEnd, total=False):
    """What to pause, and until when or for how long. Without a tag and jobs the whole cluster is meant."""

    allow_new_jobs: Annotated[
        bool, about("Accept new jobs in a paused cluster. Default: true if the pause has an end.")
    ]


class Pause(TypedDict):
    until: Time | None
    by: str


class TagPause(Pause):
    tag: str


class JobPause(Pause):
    job: str


class Pauses(Pause):
    paused: Annotated[bool, about("The whole cluster is paused.")]
    allow_new_jobs: Annotated[bool, about("False while a pause makes the cluster refuse new jobs.")]
    tags: list[TagPause]
    jobs: list[JobPause]


Days = TypedDict("Days", {"from": str, "to": str, "name": str})


class Calendar(Named):
    days: list[Days]
    jobs: Annotated[list[str], about("The jobs that skip these days.")]
    warnings: NotRequired[Annotated[list[str], about("Only from PUT: days that were guessed or left out.")]]


class CalendarInput(TypedDict):
    text: Annotated[str, about("iCalendar, or one date on each line.")]


ReceiverEvent = Annotated[str, one_of(*RECEIVER_EVENTS)]


class ReceiverInput(TypedDict, total=False):
    name: Annotated[Name, about("POST needs it.")]
    to: Annotated[str, about("Mail addresses separated by commas, or a URL.")]
    kind: Kind
    on: list[ReceiverEvent]
    machine_alerts: Annotated[bool, about("Without `on`: add the machine events, if all agents support them.")]
    every_job: Annotated[bool, about("False tells only of jobs that name this receiver.")]
    digest: Annotated[str, about("The time of a daily summary, such as 07:00.")]
    timezone: str
    server: Annotated[str, about("Such as smtp://USER@HOST:587.")]
    sender: str
    password: Annotated[str, about("The password of the mail server, or the key that signs a webhook.")]
    template: Annotated[str, about("The JSON body of a webhook.")]
    format: Annotated[str, one_of("", *FORMATS)]
    headers: Annotated[Texts, about("More HTTP headers of a webhook or ping.")]
    ca: Annotated[str, about("The certificates (PEM) to trust instead of the system's.")]


class Delivery(TypedDict):
    at: Time
    status: Outcome
    error: str


class Receiver(Named):
    kind: Kind
    to: Annotated[str, about("A URL shows only its host.")]
    on: list[ReceiverEvent]
    every_job: bool
    digest: str
    timezone: str
    server: str
    sender: str
    has_password: bool
    has_template: bool
    has_ca: bool
    format: str
    header_names: list[str]
    waiting: Annotated[int, about("Notices that were not delivered yet.")]
    given_up: int
    last: Delivery | None
    warnings: NotRequired[Annotated[list[str], about("Why the agent cannot send to this receiver.")]]


class TrialInput(TypedDict, total=False):
    to: Annotated[str, about("A mail address to use for this test.")]


class Trial(TypedDict):
    agent: str
    status: Outcome
    error: str
    ms: int


class Trials(TypedDict):
    status: Outcome
    ms: int
    agents: list[Trial]


class Secret(Named):
    """A secret without its value."""

    changed_at: Time
    changed_by: str
    jobs: NotRequired[Annotated[list[str], about("In the list: the jobs that use it.")]]


class SecretInput(TypedDict):
    value: Annotated[str, Meta(min_length=secrets.VALUE_CHARS_MIN, max_length=SECRET_BYTES_MAX)]


class KeyInput(TypedDict):
    key: Annotated[str, about("32 bytes in base64, derived from the new cluster key.")]


class DataKeys(TypedDict):
    keys: int
    others: Annotated[int, about("Keys that a third cluster key protects. They stay as they are.")]


class Invitation(TypedDict):
    id: str
    state: InvitationState
    uses: Annotated[int, about("How many machines may use it.")]
    used_by: Annotated[list[str], about("The names of the machines that have used it.")]
    created_at: Time
    created_by: str
    expires_at: Time
    code: NotRequired[Annotated[str, about("The secret for `meshcron join`. Only the response to POST shows it.")]]


class InvitationInput(TypedDict):
    uses: NotRequired[Annotated[int, about("How many machines may use it: 1 (the default) to 100.")]]
    expires_in: NotRequired[Duration]


class LoginLink(TypedDict):
    path: str
    valid_seconds: int
    page_url: Annotated[str, about("Where other machines open the web page. Empty if they cannot.")]
