"""The write commands that the API sends to the leader, and their answers.

A command is a request. The leader makes all decisions and writes them into log entries (entries.py).
"""

from __future__ import annotations

from msgspec import Struct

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


class DeleteJob(Struct, frozen=True, tag="delete_job"):
    """Delete a job and its history. Armed executions are stopped; running processes continue."""

    name: str
    if_revision: int | None = None
    actor: str = ""


class RunJob(Struct, frozen=True, tag="run_job"):
    """Run a job now, because somebody asked; `env` adds parameters to this run."""

    name: str
    env: dict[str, str] | None = None
    on: tuple[str, ...] = ()
    """The names of the agents that run it, whatever the job's tags say. Empty = those that its tags select."""
    actor: str = ""


class StopRun(Struct, frozen=True, tag="stop_run"):
    """Stop a run: kill its processes, stop its armed executions and cancel its owed attempts.

    With `execution_id`, stop only that execution and its retry.
    """

    run_id: str
    execution_id: str = ""
    actor: str = ""


class SetPaused(Struct, frozen=True, tag="set_paused"):
    """Pause or resume scheduling on the whole cluster, or on the machines with a tag."""

    paused: bool
    actor: str = ""
    until_wall_us: int = 0
    """0 = until somebody resumes."""
    tag: str = ""
    """`role=web`; "" = the whole cluster."""
    by: str = ""
    """Who paused, as the record of a skipped tick shows it."""
    allow_new_jobs: bool = False
    """Whether jobs can be created during a pause of the whole cluster."""


class ClearHistory(Struct, frozen=True, tag="clear_history"):
    """Forget the finished executions and the counters of one job."""

    name: str
    actor: str = ""


class PutToken(Struct, frozen=True, tag="put_token"):
    """Add a token (its hash; the secret itself never travels)."""

    token: Token
    actor: str = ""


class RevokeToken(Struct, frozen=True, tag="revoke_token"):
    """Remove a token by its id."""

    id: str
    actor: str = ""


class PutResource(Struct, frozen=True, tag="put_resource"):
    """Create or replace a resource."""

    resource: Resource
    actor: str = ""
    replaces: Resource | None = None
    """If given, the write is refused unless exactly this resource is stored. It is not written to the log."""


class DeleteResource(Struct, frozen=True, tag="delete_resource"):
    """Delete a resource."""

    kind: ResourceKind
    name: str
    actor: str = ""


class UseInvitation(Struct, frozen=True, tag="use_invitation"):
    """Record that a machine uses an invitation."""

    id: str
    use: Use
    actor: str = ""


class RemoveMember(Struct, frozen=True, tag="remove_member"):
    """Remove a member permanently.

    A voter first hands its seat to another member. Open executions get ten minutes to end. The answer comes when the
    removal begins. The removal is complete when the member is gone from the list.
    """

    name: str
    actor: str = ""


class AssignTags(Struct, frozen=True, tag="assign_tags"):
    """Set tags of a member, and remove those whose value is None. `name` is its name or node id."""

    name: str
    changes: dict[str, str | None]
    actor: str = ""


Command = (
    PutJob
    | DeleteJob
    | RunJob
    | StopRun
    | SetPaused
    | ClearHistory
    | PutToken
    | RevokeToken
    | PutResource
    | DeleteResource
    | UseInvitation
    | RemoveMember
    | AssignTags
)


class JobView(Struct, frozen=True):
    """A job with what the cluster knows of it, at one committed index."""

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
    """How the runs of a job have ended since this agent started."""

    ended: dict[Status, int] = {}
    skipped: dict[str, int] = {}
    """Ticks, by their reason in one word."""
    timed: int = 0
    took_us: int = 0
    """How many runs have a duration, and the sum of these."""
    started: int = 0
    late_us: int = 0
    """How many runs have a lateness, and the sum of these."""
    missed_wall_us: int = 0
    """When a tick was last missed. Ticks that were skipped on purpose do not count."""


class JobResponse(Struct, frozen=True):
    """Outcome of PutJob, DeleteJob, RunJob, ClearHistory: the job as it now is (of DeleteJob: as it was)."""

    view: JobView
    created: bool = False
    run_id: str = ""
    holds_from_wall_us: int = 0
    """The first tick to which an edit applies."""
    open_executions: tuple[str, ...] = ()
    """Public ids of the executions open when a delete, disable or stop was answered. A very long list is cut."""


class StopResponse(Struct, frozen=True):
    """Outcome of StopRun: the executions that were open."""

    run_id: str
    public_ids: tuple[str, ...]
