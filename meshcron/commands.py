"""What may be asked of the cluster: the one vocabulary of writes, spoken by the API and understood by the leader.

A command is a request; the leader turns it into entries (entries.py) which carry every decision already taken.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.model import Job, Resource, ResourceKind, Status, Token


class PutJob(Struct, frozen=True, tag="put_job"):
    """Create or replace a job. `if_revision` None = whatever is there; 0 = only if there is none."""

    job: Job
    if_revision: int | None = None
    run_on_create: bool = False
    actor: str = ""
    from_file: bool = False
    """A saved job may be over: then it is created although its `@at` time has passed."""


class DeleteJob(Struct, frozen=True, tag="delete_job"):
    """Delete a job and its history; stops what is armed, leaves running processes."""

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
    """Kill what runs of one run, stop what is armed, give up what is owed. With `execution_id` only that execution, and
    its retry."""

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
    """Who, in the words of a record."""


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


class DeleteResource(Struct, frozen=True, tag="delete_resource"):
    """Delete a resource."""

    kind: ResourceKind
    name: str
    actor: str = ""


class RemoveMember(Struct, frozen=True, tag="remove_member"):
    """A member leaves for good, or is removed: a voter's seat is given to another one first, and what is open on
    it may end within ten minutes. Answered once that has begun; it is over when the member is gone from the list."""

    name: str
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
    | RemoveMember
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
    """When a tick was last given up, though nobody wanted that."""


class JobAnswer(Struct, frozen=True):
    """Outcome of PutJob, DeleteJob, RunJob, ClearHistory: the job as it now is (of DeleteJob: as it was)."""

    view: JobView
    created: bool = False
    run_id: str = ""
    holds_from_wall_us: int = 0
    """The first tick for which an edit holds."""
    open_executions: tuple[str, ...] = ()
    """Public ids of executions that were open when a delete, disable or stop was answered; the first of very many."""


class StopAnswer(Struct, frozen=True):
    """Outcome of StopRun: the executions that were open."""

    run_id: str
    public_ids: tuple[str, ...]
