"""The write commands that the API sends to the leader, and their responses.

A command is only a request. The leader makes all decisions and records them as log entries (formats/entries.py).
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from meshcron.domain.health import Problem
from meshcron.domain.invitations import Use
from meshcron.domain.model import Job, Resource, ResourceKind, Status, Token


class PutJob(Struct, frozen=True, tag="put_job"):
    """Create or replace a job. `if_revision`: None = any revision; 0 = only if the job does not exist."""

    job: Job
    if_revision: int | None = None
    run_on_create: bool = False
    actor: str = ""
    from_file: bool = False
    """True: the job comes from a saved file, and is created even if its `@at` time has passed."""
    run_on: tuple[str, ...] = ()
    """`RunJob.on` for the run of `run_on_create`."""


class DeleteJob(Struct, frozen=True, tag="delete_job"):
    """Delete a job and its history. Armed executions are stopped; running processes continue."""

    name: str
    if_revision: int | None = None
    actor: str = ""


class RenameJob(Struct, frozen=True, tag="rename_job"):
    """Give a job another name. It keeps its uid, and with it its history and runs."""

    name: str
    new_name: str
    if_revision: int | None = None
    actor: str = ""


class RunJob(Struct, frozen=True, tag="run_job"):
    """Start a manual run of a job now. `env` adds environment variables to this run."""

    name: str
    env: dict[str, str] | None = None
    on: tuple[str, ...] = ()
    """The names of the machines to run on, ignoring the job's tags. Empty = the machines that the tags select."""
    actor: str = ""
    uid: int = 0
    """If set, the run is refused unless the name still belongs to the job with this uid."""


class StopRun(Struct, frozen=True, tag="stop_run"):
    """Stop a run: kill its processes, and cancel its executions that have not started and its pending retries.

    With `execution_id`, stop only that execution and its retry.
    """

    run_id: str
    execution_id: str = ""
    actor: str = ""


class StopJob(Struct, frozen=True, tag="stop_job"):
    """Stop all runs of a job together, so that no waiting run starts in place of a killed one."""

    name: str
    actor: str = ""


class SetPingUrl(Struct, frozen=True, tag="set_ping_url"):
    """Give a monitor a new ping URL. The command carries only the hash of the URL's secret."""

    name: str
    sha256: str
    actor: str = ""


class Ping(Struct, frozen=True, omit_defaults=True):
    """What a ping reports. With `end`, the exit code decides the result, and no exit code means success."""

    signal: Literal["start", "log", "end", "fail"]
    exit_code: int | None = None
    rid: str = ""
    """The id that the client has given the run, if any."""
    output: str = ""
    """The end of the request body."""
    output_bytes: int = 0


class RecordPing(Struct, frozen=True, tag="record_ping"):
    """Record a ping of the monitor whose secret has this hash."""

    sha256: str
    ping: Ping
    actor: str = ""
    """Always empty: pings are not in the audit log."""


class SetPaused(Struct, frozen=True, tag="set_paused"):
    """Pause or resume scheduling on the whole cluster, or on the machines with a tag."""

    paused: bool
    actor: str = ""
    until_wall_us: int = 0
    """When the pause expires; 0 = it lasts until resumed manually."""
    tag: str = ""
    """The tag of the machines to pause, such as `role=web`; "" = the whole cluster."""
    by: str = ""
    """The user who paused scheduling. The name appears in the records of skipped ticks."""
    allow_new_jobs: bool = False
    """Whether jobs can be created during a pause of the whole cluster."""
    drain: bool = False
    """Whether the runs that need the paused machine wait too."""


class ClearHistory(Struct, frozen=True, tag="clear_history"):
    """Delete the finished executions of one job and reset its counters."""

    name: str
    actor: str = ""


class PutToken(Struct, frozen=True, tag="put_token"):
    """Add an API token. The command carries only the token's hash, never the secret."""

    token: Token
    actor: str = ""


class RenewDevice(Struct, frozen=True, tag="renew_device"):
    """Postpone the expiry of a remembered device."""

    id: str
    expires_wall_us: int
    actor: str = ""
    """Always empty: a daily record of each device would fill the audit log."""


class EndSession(Struct, frozen=True, tag="end_session"):
    """End a session of the web UI on all agents."""

    token_sha256: str
    id: str
    signed_in_wall_us: int
    actor: str = ""


class RevokeToken(Struct, frozen=True, tag="revoke_token"):
    id: str
    actor: str = ""


class PutResource(Struct, frozen=True, tag="put_resource"):
    """Create or replace a resource, such as a calendar, a secret or a receiver."""

    resource: Resource
    actor: str = ""
    replaces: Resource | None = None
    """Compare-and-swap: if set, the write fails unless exactly this resource is stored. Not written to the log."""
    has_new_connection: bool = False
    """As in the entry `ResourcePut`."""
    if_revision: int | None = None
    """The client's condition (resource_revisions.py). Unlike `replaces`, it is not failed by other resources."""
    changed_fields: tuple[str, ...] = ()
    """The names of the fields that this changes, for the audit log. The core cannot compare encrypted values."""


class DeleteResource(Struct, frozen=True, tag="delete_resource"):
    kind: ResourceKind
    name: str
    actor: str = ""
    if_revision: int | None = None
    """As in `PutResource`."""


class UseInvitation(Struct, frozen=True, tag="use_invitation"):
    """Record that a machine uses an invitation."""

    id: str
    use: Use
    actor: str = ""


class RemoveMember(Struct, frozen=True, tag="remove_member"):
    """Remove a member from the cluster permanently.

    A voter first transfers its vote to another member. Unfinished executions get ten minutes to end. The response is
    sent when the removal begins; the removal is complete when the member list no longer shows the member.
    """

    name: str
    actor: str = ""


class AssignTags(Struct, frozen=True, tag="assign_tags"):
    """Set tags on a member, and remove the tags whose value is None. `name` is the member's name or node id."""

    name: str
    changes: dict[str, str | None]
    actor: str = ""


class WakeMember(Struct, frozen=True, tag="wake_member"):
    """Send Wake-on-LAN to a member. `name` is its name or node id."""

    name: str
    actor: str = ""


class RecordProblems(Struct, frozen=True, tag="record_problems"):
    """Store the problems that only migrated history shows, each with the uid of its job."""

    items: tuple[tuple[int, Problem], ...]
    is_last: bool
    actor: str = ""
    """Always empty: the leader issues this command itself."""


class ClearDeliveryError(Struct, frozen=True, tag="clear_delivery_error"):
    """Forget the last error of a receiver's address, unless a message to it is still being retried."""

    receiver: str
    to: str
    actor: str = ""
    """Always empty: the leader issues this command itself."""


Command = (
    PutJob
    | DeleteJob
    | RenameJob
    | RunJob
    | StopRun
    | StopJob
    | SetPingUrl
    | RecordPing
    | RecordProblems
    | ClearDeliveryError
    | SetPaused
    | ClearHistory
    | PutToken
    | RenewDevice
    | EndSession
    | RevokeToken
    | PutResource
    | DeleteResource
    | UseInvitation
    | RemoveMember
    | AssignTags
    | WakeMember
)


class JobView(Struct, frozen=True):
    """A read-only snapshot of a job's definition, counters and next run, taken at one committed log index."""

    job: Job
    uid: int
    revision: int
    created_wall_us: int
    next_wall_us: int | None
    success_count: int
    error_count: int
    last_success_wall_us: int
    last_error_wall_us: int
    last_status: str
    """Status of the last finished run, "" when none."""
    open_runs: int
    dependents: tuple[str, ...] = ()


class RunCounts(Struct):
    """Metrics about the runs of one job since this agent started."""

    ended: dict[Status, int] = {}
    skipped: dict[str, int] = {}
    """The number of skipped ticks for each reason label."""
    timed: int = 0
    took_us: int = 0
    """The number of runs with a known duration (`timed`), and their total duration."""
    started: int = 0
    late_us: int = 0
    """The number of started runs (`started`), and their total delay after the scheduled time."""
    missed_wall_us: int = 0
    """When a tick was last missed. Ticks that were skipped on purpose do not count."""


class JobResponse(Struct, frozen=True):
    """The response to a command about one job: the job after the change, or before its deletion."""

    view: JobView
    created: bool = False
    run_id: str = ""
    holds_from_wall_us: int = 0
    """The first tick to which an edit applies."""
    open_executions: tuple[str, ...] = ()
    """Public ids of the executions that were unfinished when the job was deleted, disabled or stopped. A very long list
    is truncated."""


def run_key(key: str) -> str:
    """The idempotency key of the run of `run_on_create`, given that of its PutJob; "" = none."""
    return f"{key}+run" if key else ""


class SavedWithoutRun(JobResponse, frozen=True):
    """The response to a PutJob whose `run_on_create` was refused. It is never stored."""

    refusal: str = ""


class WakeResponse(Struct, frozen=True):
    """The response to WakeMember. `senders` names the members that are asked to send a packet; none if it is online."""

    name: str
    node_id: str
    senders: tuple[str, ...]


class StopResponse(Struct, frozen=True):
    """The response to StopRun and StopJob: the ids of the executions that had not finished."""

    run_id: str
    public_ids: tuple[str, ...]
