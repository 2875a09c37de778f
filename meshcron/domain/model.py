"""The data model: jobs, executions, members and tokens, as frozen values with a few small helpers.

Times are integers in microseconds: `_wall_us` is wall time since the Unix epoch, `_cluster_us` is cluster time (never
steps, never falls), a plain `_us` is a duration or, where a docstring says so, an instant.
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Literal

from msgspec import Struct, field

from meshcron.domain.notices import NotifyRule, Receiver

SECOND_US = 1_000_000
MINUTE_US = 60 * SECOND_US
HOUR_US = 60 * MINUTE_US
DAY_US = 24 * HOUR_US
"""Microseconds in a second, a minute, an hour and a day."""

OUTPUT_TAIL_BYTES = 4096
"""How much of an execution's output its record carries; the rest stays on the agent that ran it."""

JOB_BYTES_MAX = 64 * 1024
"""The largest size of a job definition as JSON. A larger definition is refused with 413."""


class Instant(Struct, frozen=True):
    """One reading of both clocks of a machine.

    `boot_us` counts suspension and never falls (CLOCK_BOOTTIME): timeouts and cluster time stand on it. `wall_us` is
    the machine's wall clock and may step.
    """

    boot_us: int
    wall_us: int


class Status(StrEnum):
    """The states of an execution. The first two are open, the others final (promise P2)."""

    ARMED = "armed"
    RUNNING = "running"
    SUCCESS = "success"
    FAILED = "failed"
    TIMEOUT = "timeout"
    KILLED = "killed"
    LOST = "lost"
    SKIPPED = "skipped"

    @property
    def final(self) -> bool:
        """Whether the status never changes again. Only `lost` may still be replaced by the real result."""
        return self not in OPEN_STATUSES


OPEN_STATUSES = frozenset({Status.ARMED, Status.RUNNING})

_ENDED = {
    Status.SUCCESS: "its exit code is one of success",
    Status.FAILED: "another exit code, a signal, or it could not start",
    Status.TIMEOUT: "it ran for too long",
    Status.KILLED: "somebody asked",
}
_UNSTARTED = {
    Status.SKIPPED: "stopped, or late",
    Status.LOST: "its agent is silent, gone, or does not know, or the cluster was recovered",
}

STATUS_CHANGES: dict[tuple[Status | None, Status], str] = {
    (None, Status.ARMED): "Intents, or a call to run",
    (None, Status.SKIPPED): "it runs nowhere, for a reason",
    (None, Status.LOST): "nobody can know whether it ran",
    (Status.ARMED, Status.RUNNING): "Started",
    **{(old, new): why for old in (Status.ARMED, Status.RUNNING) for new, why in (_ENDED | _UNSTARTED).items()},
    **{(Status.LOST, new): f"after all {why}" for new, why in _ENDED.items()},
    (Status.LOST, Status.SKIPPED): "after all it was never started",
}
"""The allowed changes of an execution's status, with their meaning; None = no record yet.

The catalog applies no other change. The runner's design page draws this table. Records are deleted with their history.
"""

Trigger = Literal["schedule", "manual", "parent", "retry", "catch_up", "reboot"]
Concurrency = Literal["allow", "forbid", "queue", "replace"]
CatchUp = Literal["skip", "latest", "all"]
OnLost = Literal["lost", "rerun"]
When = Literal["success", "failure", "always"]
SecretForm = Literal["variable", "file"]
"""How a job gets a secret: as a variable, or as a file whose path the variable holds."""
Role = Literal["local", "viewer", "operator", "editor", "admin"]
RANKS: tuple[Role, ...] = ("local", "viewer", "operator", "editor", "admin")
"""All roles, weakest first.

Each role includes the rights of the roles before it. `local` is the role of a worker's own token: it sees the agents
and the leader, but no jobs.
"""
ROLES = RANKS[1:]
"""The roles that a person's token may have."""


class Limits(Struct, frozen=True, omit_defaults=True):
    """Resource limits of a job's processes; 0 = the agent's own limit."""

    memory_bytes: int = 0
    processes: int = 0


class History(Struct, frozen=True, omit_defaults=True):
    """How much of a job's past is kept: the newer `runs` records, none older than `days` days."""

    runs: int = 100
    days: int = 30


DEFAULT_UMASK = "077"
"""Only the job's user can read the files that it creates."""


class Job(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The definition of a job, without any state of its runs. job_fields.py describes each field."""

    name: str
    schedule: str
    command: str = ""
    displayname: str = ""
    timezone: str = ""
    owner: str = ""
    owner_email: str = ""
    notify: NotifyRule | None = None
    run_as_user: str = ""
    disabled: bool = False
    tags: dict[str, str] | None = None
    metadata: dict[str, str] | None = None
    processors: dict[str, dict[str, str]] | None = None
    executor: str = "shell"
    executor_config: dict[str, str] | None = None
    """Only the keys without a field in Job. `command`, `env`, `cwd`, `timeout`, `shell`, `payload`, `su` have one."""
    concurrency: Concurrency = "allow"
    on_lost: OnLost = "lost"
    retries: int = 0
    retry_delay_us: int = 0
    retry_backoff: float = 1.0
    retry_on: Literal["same", "other"] = "same"
    timeout_us: int = 0
    """0 = none."""
    env: dict[str, str] | None = None
    cwd: str = ""
    shell: bool = True
    """False: the command is split as a shell splits words and run without one."""
    payload: str = ""
    """Written to the process's standard input."""
    success_exit_codes: tuple[int, ...] = (0,)
    nice: int = 0
    limits: Limits = Limits()
    catch_up: CatchUp = "latest"
    start_deadline_us: int = 3600 * SECOND_US
    parent_jobs: tuple[str, ...] = ()
    when: When = "success"
    starts_at_wall_us: int = 0
    expires_at_wall_us: int = 0
    ephemeral: bool = False
    history: History = History()
    crontab_days: bool = False
    """The two day fields of the schedule follow crontab(5). True only where that makes a difference."""
    parameters: tuple[str, ...] | None = None
    """Environment variables that an operator may set for a manual run. None = not declared."""
    secrets: dict[str, SecretForm] | None = None
    """The job's secrets by name. Each name is also the name of an environment variable."""
    listed: bool = True
    """False: a command that somebody ran with `exec`. It has a history, but job lists do not show it."""
    lock: str = ""
    """Runs of jobs that name the same lock never run together."""
    paused_until: int = 0
    """The wall instant, in microseconds, until which it does not run on its schedule (pauses.py)."""
    paused_by: str = ""
    blackout: tuple[str, ...] = ()
    """Windows in which it does not run on its schedule (core/schedule/blackouts.py)."""
    skip: tuple[str, ...] = ()
    """Calendars on whose days it does not run."""
    weeks: int = 0
    """2 = it runs every second week, counted from `starts_at`. 0 and 1 = each week."""
    jitter: int = 0
    """How much later its ticks may come, in microseconds."""
    umask: str = ""
    """Three octal digits; "" = DEFAULT_UMASK."""

    @property
    def action(self) -> str:
        """What the job does, for people: its command, or the method and URL of its request."""
        config = self.executor_config or {}
        return self.command or f"{(config.get('method') or 'GET').upper()} {config.get('url', '')}"


def notified_receivers(job: Job, receivers: Mapping[str, Receiver]) -> list[str]:
    """The names of the receivers that are notified about a job. Mail to the owner requires an `owner_email`."""
    named = job.notify.to if job.notify else None
    names = [name for name, one in receivers.items() if one.every_job] if named is None else named
    return [name for name in names if name in receivers and (receivers[name].to or job.owner_email)]


class StoredSecret(Struct, frozen=True):
    """The body of a resource of the kind `secret`. The value is sealed (vault.py)."""

    sealed: str = ""
    data_key: str = ""
    """The name of the data key that opens it, a resource of the same kind."""
    changed_wall_us: int = 0
    by: str = ""
    """Who set it."""


class SealedSecret(Struct, frozen=True, array_like=True):
    """A secret on its way to the process of a job. Only the agent that starts the process opens it."""

    name: str
    form: SecretForm
    sealed: str
    """"" = it was deleted."""
    key_name: str
    data_key: str


class Spec(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """What an agent needs to run one revision of a job: the part of the definition that reaches a process."""

    uid: int
    revision: int
    job: str
    command: str
    shell: bool = True
    env: dict[str, str] | None = None
    cwd: str = ""
    run_as_user: str = ""
    payload: str = ""
    success_exit_codes: tuple[int, ...] = (0,)
    nice: int = 0
    limits: Limits = Limits()
    secrets: tuple[SealedSecret, ...] = ()
    executor: str = "shell"
    """With `http` the payload is the request."""
    umask: str = ""


class Launch(Struct, frozen=True, kw_only=True):
    """Everything `runtime/processes/processes.py` needs to run one execution; made by the runner from a Spec and an
    order."""

    execution_id: str
    command: str
    shell: bool
    env: dict[str, str]
    """The whole job-visible environment besides the few variables every process gets (PATH, HOME, ...)."""
    cwd: str
    run_as_user: str
    payload: str
    nice: int
    limits: Limits
    secrets: tuple[SealedSecret, ...] = ()
    executor: str = "shell"
    umask: str = ""


class Ending(Struct, frozen=True, kw_only=True):
    """How a process ended and what it left. Exactly one of `exit_code` and `signal` is set."""

    exit_code: int | None
    signal: int | None
    finished_wall_us: int
    """When it ended, by this machine's wall clock (for a process that ended while the agent was down: when its status
    was written)."""
    output_tail: str
    """The last OUTPUT_TAIL_BYTES of its output, cut on a character boundary; undecodable bytes become U+FFFD."""
    output_bytes: int
    """How much it wrote in all, before any cap."""
    output_truncated: bool
    """True when the file kept by the agent holds less than the process wrote."""


class Member(Struct, frozen=True, kw_only=True):
    """An agent as the cluster knows it (committed facts only; endpoints, tags and load are soft state)."""

    node_id: str
    name: str
    number: int
    """The roster number: small, never reused; intents name their targets by it."""
    public_key: str = ""
    """The CURVE key (Z85). Every connection of this member is checked against it."""
    priority: int = 100
    can_vote: bool = field(default=True, name="eligible")
    """False: `voter = never`, it neither votes nor holds the log."""
    voter: bool = True
    leaving: bool = False
    """The member was asked to leave. It gets no new runs, and its seat goes to another member."""
    started: int = 0
    """The number of the member's last start that triggered the `@reboot` jobs."""


class Token(Struct, frozen=True, kw_only=True):
    """A key to the API. Only its SHA-256 is stored."""

    id: str
    name: str
    role: Role
    sha256: str
    created_wall_us: int
    expires_wall_us: int = 0
    """0 = never."""
    node_id: str = ""
    """Set on an agent's own local token: valid only on that agent."""


ResourceKind = Literal["backup", "calendar", "cluster_key", "invitation", "receiver", "secret"]

SECRET_BYTES_MAX = 16 * 1024
"""A private key has 3 KiB at most. The sealed secrets of a job travel together in one message."""

RESOURCE_BYTES_MAX = 64 * 1024
"""The largest size of a resource's body as JSON. A larger body is refused with 413."""


class Resource(Struct, frozen=True):
    """A named thing that jobs refer to, such as a calendar of holidays. Its kind says what the body means."""

    kind: ResourceKind
    name: str
    body: str
    """JSON."""


AWAITS_AGENT = "agent down: it starts when the agent is back"
"""The reason of an execution that waits for its machine."""


class Execution(Struct, frozen=True, kw_only=True):
    """One attempt of a run on one agent; or, with `count` > 1 and no agent, a range of ticks skipped for one reason."""

    id: str
    """The cluster's own id: hash(cluster, run, target node id, attempt). Never shown; `public_id` is."""
    uid: int
    run_id: str
    index: int
    """Orders executions. From protocol 4 on, each has its own. Older ones share the log index of their entry."""
    revision: int
    attempt: int
    trigger: Trigger
    scheduled_wall_us: int
    due_cluster_us: int
    start_by_cluster_us: int
    node_id: str = ""
    agent: str = ""
    status: Status = Status.ARMED
    reason: str = ""
    started_wall_us: int = 0
    finished_wall_us: int = 0
    exit_code: int | None = None
    signal: int | None = None
    output_tail: str = ""
    output_bytes: int = 0
    output_truncated: bool = False
    until_wall_us: int = 0
    """The last tick of a range."""
    count: int = 1
    """How many ticks a range has, 0 where counting was not cheap."""
    env: dict[str, str] | None = None
    """What a manual run adds to the job's environment."""
    stop: str = ""
    """"leave" or "kill" once somebody asked to stop it: the leader repeats that order until the agent answers."""
    run_failed: bool = False
    """An execution of the same run on another agent has failed for good (decides what children the run has)."""

    @property
    def awaits_agent(self) -> bool:
        """Whether it waits for its machine, which is down: nobody was ordered to start it yet."""
        return self.status is Status.ARMED and self.reason == AWAITS_AGENT

    @property
    def public_id(self) -> str:
        """The id that people and clients see. It looks like Dkron's, never changes and differs for each attempt."""
        return f"{self.scheduled_wall_us // SECOND_US}{self.index % 10**9:09d}-{self.agent or 'none'}"


class Selection(Struct, frozen=True):
    """Selects executions for a list."""

    due_wall_us: int
    """Later ticks are left out. They are recorded some seconds ahead, as armed or skipped."""
    status: Status | None = None


def execution_id(cluster: str, run_id: str, node_id: str, attempt: int) -> str:
    """The id under which at most one process ever starts (P1)."""
    return hashlib.sha256(f"{cluster}|{run_id}|{node_id}|{attempt}".encode()).hexdigest()[:32]


def run_group(run_id: str) -> int:
    """The run as a 63-bit integer, for clients that expect Dkron's `group`."""
    return int.from_bytes(hashlib.sha256(run_id.encode()).digest()[:8], "big") >> 1


FACT_PREFIX = "meshcron."
"""A tag of a job with this prefix asks for a fact of the machine (`meshcron.host`, `.os`, `.arch`)."""


HOST_TAG = f"{FACT_PREFIX}host"
OS_TAG = f"{FACT_PREFIX}os"
"""The built-in tags with the name and the operating system of a machine."""


def effective_tags(reported: Mapping[str, str], assigned: Iterable[tuple[str, str]]) -> dict[str, str]:
    """The tags by which jobs select a machine: those that admins have assigned override those that it reports."""
    return {**reported, **dict(assigned)}


def has_tags(wanted: Mapping[str, str], tags: Mapping[str, str], facts: Mapping[str, str]) -> bool:
    """Whether an agent with these tags and facts has all that a job wants, as `without_counts` gives it."""
    return all((facts if key.startswith(FACT_PREFIX) else tags).get(key) == value for key, value in wanted.items())


def without_counts(tags: Mapping[str, str] | None) -> dict[str, str]:
    """The tags of a job without their counts: `web:2` becomes `web`."""
    return {key: tag_and_count(value)[0] for key, value in (tags or {}).items()}


def tag_and_count(text: str) -> tuple[str, int]:
    """A job's tag in its two parts: `web:2` is ("web", 2), `web` is ("web", 0), without a limit."""
    value, colon, count = text.rpartition(":")
    if colon and count.isascii() and count.isdigit() and int(count) > 0:
        return value, int(count)
    return text, 0


def lowest_count(tags: Mapping[str, str] | None) -> int:
    """On how many agents a job with these tags runs at most, 0 = on all that have them."""
    return min((count for _, count in map(tag_and_count, (tags or {}).values()) if count), default=0)


def on_one_agent(tags: Mapping[str, str], systems: Iterable[str]) -> dict[str, str]:
    """Narrow the tags of a job so that one agent runs it. The lowest count wins, so one tag with `:1` is enough.

    `systems` lists the agents' operating systems. A job without tags gets the most common one, or {} if there is none.
    """
    if tags:
        key = min(tags)
        return {**tags, key: f"{tag_and_count(tags[key])[0]}:1"}
    common = Counter(systems).most_common(1)
    return {OS_TAG: f"{common[0][0]}:1"} if common else {}


class Condition(Struct, frozen=True, array_like=True):
    """The capacity of an agent and the load of its machine."""

    slots: int
    """Processes that the agent runs at once."""
    cpus: int
    load: float | None
    """Processes that wanted a processor, on average over the last minute. None where the machine does not say."""
    started_wall_us: int
    """When the agent started."""


_NAMED = re.compile(r"[0-9]+-n[0-9]+")


def manual_run_id(uid: int, index: int, *, named: bool) -> str:
    """The id of a run by hand, from its job and the index of its entry. `named`: on agents that were chosen by name."""
    return f"{uid}-{'n' if named else 'm'}{index}"


def is_named_run(run_id: str) -> bool:
    """Whether the agents of a run were chosen by name. Then its retries stay on them, too."""
    return _NAMED.fullmatch(run_id) is not None
