"""The service layer between the API and the cluster. Writes go to the leader; reads never enter the core.

The only errors that its methods raise on purpose are those of errors.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from meshcron.domain.audit import Record
from meshcron.domain.commands import (
    AssignTags,
    ClearHistory,
    Command,
    DeleteJob,
    DeleteResource,
    JobResponse,
    JobView,
    PutJob,
    PutResource,
    PutToken,
    RemoveMember,
    RevokeToken,
    RunCounts,
    RunJob,
    SetPaused,
    StopResponse,
    StopRun,
)
from meshcron.domain.model import (
    Execution,
    Job,
    Member,
    Resource,
    ResourceKind,
    Selection,
    Status,
    Token,
    has_tags,
    without_counts,
)
from meshcron.domain.notices import Delivery, Receiver
from meshcron.domain.pauses import Paused
from meshcron.domain.rotation import Rotation, rotation_of
from meshcron.errors import NoLeader, OutcomeUnknown, SchedulesPaused, UnknownExecution, UnknownJob
from meshcron.service.cluster_views import ALIVE, FAILED, AgentView, MemberView
from meshcron.service.sources import (
    START_NOTHING,
    CatalogSource,
    ClusterSource,
    Explained,
    JobAttributes,
    OutputChunk,
    PendingRun,
    TableSource,
)

Outcome = TypeVar("Outcome")

COMMIT_WAIT_SECONDS = 5.0
"""A write whose commit is not confirmed within this time gets 503 `outcome_unknown`."""

STOP_WAIT_SECONDS = 0.5
"""How long a delete or disable waits for the agents to report on the job's armed executions."""

STOP_POLL_SECONDS = 0.01
"""The polling interval during that wait. A report takes a few milliseconds."""


class Service:
    """All operations that HTTP handlers, web pages and the command line can use."""

    def __init__(
        self,
        *,
        propose: Callable[[Command, str], Awaitable[object]],
        catalog: CatalogSource,
        tables: TableSource,
        cluster: ClusterSource,
        read_output: Callable[[str, int, int], OutputChunk],
    ) -> None:
        self._propose = propose
        self._catalog = catalog
        self._tables = tables
        self._cluster = cluster
        self._read_output = read_output
        self._names: list[str] = []
        self._names_at = (0, 0, 0)
        """The last applied entry when the names were checked."""

    # writes

    def check_job(self, command: PutJob) -> None:
        """Reject a schedule that is invalid or never fires, as `put_job` does. Raises InvalidSchedule."""
        self._cluster.check_job(command)

    async def put_job(self, command: PutJob, key: str = "") -> JobResponse:
        """Create or replace a job. If the job is disabled, the result lists the executions that still run.

        Raises InvalidRequest, PreconditionFailed, NoLeader, OutcomeUnknown, SchedulesPaused (a new job during a pause
        that refuses new jobs).
        """
        if not self.allows_new_jobs() and command.job.listed and self._catalog.named(command.job.name) is None:
            raise SchedulesPaused("the cluster is paused and does not accept new jobs")
        self._cluster.check_job(command)
        return await self._wait_for_stops(await self._write(command, key, JobResponse))

    async def delete_job(self, command: DeleteJob, key: str = "") -> JobResponse:
        """Delete a job and its history; the result lists open executions. Raises UnknownJob, Conflict (it has
        children), PreconditionFailed."""
        return await self._wait_for_stops(await self._write(command, key, JobResponse))

    async def run_job(self, command: RunJob, key: str = "") -> JobResponse:
        """Start a run now; answers when the run is committed, not when it ends. Raises UnknownJob, Conflict."""
        return await self._write(command, key, JobResponse)

    async def stop_run(self, command: StopRun, key: str = "") -> StopResponse:
        """Kill a run, or one execution of it. Raises UnknownExecution."""
        return await self._write(command, key, StopResponse)

    async def clear_history(self, command: ClearHistory, key: str = "") -> JobResponse:
        """Forget the finished executions and counters of one job. Raises UnknownJob."""
        return await self._write(command, key, JobResponse)

    async def set_paused(self, command: SetPaused, key: str = "") -> bool:
        """Pause or resume scheduling; answers the new state."""
        return await self._write(command, key, bool)

    async def remove_member(self, command: RemoveMember, key: str = "") -> Member:
        """Begin to remove a member permanently. Raises NotFound, Conflict (it is the last member)."""
        return await self._write(command, key, Member)

    async def assign_tags(self, command: AssignTags, key: str = "") -> Member:
        """Set and remove tags of a member. Raises NotFound, InvalidRequest, Conflict (a member is too old)."""
        return await self._write(command, key, Member)

    async def put_token(self, command: PutToken, key: str = "") -> Token:
        """Add a token. Raises Conflict where its name is in use."""
        return await self._write(command, key, Token)

    async def revoke_token(self, command: RevokeToken, key: str = "") -> Token:
        """Remove a token. Raises NotFound."""
        return await self._write(command, key, Token)

    async def put_resource(self, command: PutResource, key: str = "") -> Resource:
        """Create or replace a resource. Raises Conflict where a member is too old for it."""
        return await self._write(command, key, Resource)

    async def delete_resource(self, command: DeleteResource, key: str = "") -> Resource:
        """Remove a resource. Raises NotFound."""
        return await self._write(command, key, Resource)

    def resources(self, kind: ResourceKind) -> list[Resource]:
        """The resources of a kind, by name."""
        return [one for (of_kind, _), one in sorted(self._catalog.resources.items()) if of_kind == kind]

    def rotation(self) -> Rotation:
        """The last rotation of the cluster key."""
        return rotation_of(self._catalog.resources)

    def receivers(self) -> dict[str, Receiver]:
        """All receivers by name, as they are stored."""
        return {one.name: msgspec.json.decode(one.body, type=Receiver) for one in self.resources("receiver")}

    def deliveries(self) -> Sequence[Delivery]:
        """The last delivery attempt for each address. A receiver that was never notified has none."""
        return self._catalog.deliveries()

    def coming(self, job: Job, count: int) -> tuple[int, ...] | None:
        """A job's next ticks after pauses, blackouts, calendars and jitter. None if none of these applies."""
        leaves_out = job.blackout or job.skip or job.weeks > 1 or job.jitter or job.paused_until or self._catalog.paused
        return self._cluster.coming(job.name, count) if leaves_out else None

    def coming_of(self, job: Job, count: int) -> tuple[int, ...]:
        """The next ticks at which a job would run if it were stored now. Raises InvalidSchedule."""
        return self._cluster.coming_of(job, count)

    async def read_calendar(self, text: str) -> tuple[str, tuple[str, ...]]:
        """The stored form of a calendar file, and warnings about it. Raises InvalidRequest."""
        return await self._cluster.read_calendar(text)

    def allows_new_jobs(self) -> bool:
        """False during a pause of the whole cluster that refuses new jobs, as Dkron's does."""
        return not self._catalog.paused or self._catalog.paused_parts.get("", Paused()).allow_new_jobs

    def pauses(self) -> tuple[Paused | None, list[Paused]]:
        """The pause of the whole cluster (or None), and the pauses of tags, which may have expired."""
        parts = self._catalog.paused_parts
        whole = parts.get("", Paused()) if self._catalog.paused else None
        return whole, [part for tag, part in sorted(parts.items()) if tag]

    async def _wait_for_stops(self, response: JobResponse) -> JobResponse:
        """Wait briefly for reports on the armed executions. The result lists only those still open."""
        named, waited = set(response.open_executions), 0.0
        while named:
            found = [each for each in self._catalog.open.values() if each.uid == response.view.uid]
            named &= {each.public_id for each in found}
            armed = any(each.status is Status.ARMED and each.public_id in named for each in found)
            if not armed or waited >= STOP_WAIT_SECONDS:
                break
            await asyncio.sleep(STOP_POLL_SECONDS)
            waited += STOP_POLL_SECONDS
        return replace(response, open_executions=tuple(one for one in response.open_executions if one in named))

    async def _write(self, command: Command, key: str, kind: type[Outcome]) -> Outcome:
        try:
            async with asyncio.timeout(COMMIT_WAIT_SECONDS):  # wait_for would make a task of each write
                outcome = await self._propose(command, key)
        except TimeoutError:
            raise OutcomeUnknown(
                f"the change was not confirmed within {COMMIT_WAIT_SECONDS:g} s; it may still take effect"
            ) from None
        if isinstance(outcome, Exception):
            raise outcome
        if not isinstance(outcome, kind):
            raise TypeError(f"{type(command).__name__} returned {type(outcome).__name__}")
        return outcome

    # reads

    def job_names(self) -> Sequence[str]:
        """The names of all jobs, in order. They are sorted again only after a job was added or deleted."""
        if self._names_at != self._catalog.applied:
            uids = self._catalog.uids
            if len(uids) != len(self._names) or not all(map(uids.__contains__, self._names)):
                self._names = sorted(uids)
            self._names_at = self._catalog.applied
        return self._names

    def job_attributes(self, name: str) -> JobAttributes | None:
        """The values by which a job is filtered and sorted. None if the job is gone."""
        return self._catalog.named(name)

    def all_job_attributes(self) -> list[JobAttributes]:
        """The attributes of every job, by name."""
        return [attrs for attrs in map(self._catalog.named, self.job_names()) if attrs is not None]

    def job_status(self, attrs: JobAttributes) -> str:
        """`running`, or how the last run of a job ended; "" before its first run."""
        known = self._catalog.open
        runs = any(known[id_].status is Status.RUNNING for id_ in attrs.open_ids)
        return str(Status.RUNNING) if runs else attrs.last_status

    def jobs(self, names: Sequence[str]) -> list[JobView]:
        """The jobs of these names that still exist."""
        views = map(self._catalog.job_view, names)
        return [view for view in views if view is not None]

    def job(self, name: str) -> JobView:
        """One job. Raises UnknownJob."""
        view = self._catalog.job_view(name)
        if view is None:
            raise UnknownJob(name)
        return view

    def find_job(self, name: object) -> JobView | None:
        """One job, or None. `name` may be unvalidated input."""
        return self._catalog.job_view(name) if isinstance(name, str) else None

    def run_counts(self, uid: int) -> RunCounts:
        """How the runs of a job have ended since this agent started."""
        return self._cluster.run_counts(uid)

    def skip_reason(self, view: JobView) -> str:
        """Why the newest run of a job started on no agent; "" where it started, or where another run ended since."""
        found = self._tables.skipped(view.uid)
        if found is None or found[1] <= max(view.last_success_wall_us, view.last_error_wall_us):
            return ""
        return found[0]

    def wait_reason(self, uid: int) -> str:
        """Why a due run of a job waits, such as `lock db is held by backup on db1`; "" if no run waits."""
        return next(iter(self._catalog.lock_waits(uid).values()), "")

    def wait_reasons(self, name: str) -> Mapping[str, str]:
        """Why each waiting run of a job does not start. Raises UnknownJob."""
        return self._catalog.lock_waits(self.job(name).uid)

    def lock_holder(self, lock: str) -> str:
        """The run that holds a lock, `backup on db1`; "" where the lock is free."""
        return self._catalog.lock_holder(lock)

    def jobs_with_lock(self, lock: str) -> Collection[int]:
        """The uids of the jobs that name a lock."""
        return self._catalog.jobs_with_lock(lock)

    def waits_for(self, view: JobView) -> Sequence[str]:
        """The names of the offline machines that a run of the job is waiting for."""
        return self._catalog.waits_for(view.uid)

    def runnable(self) -> Callable[[Job], bool]:
        """A predicate: does an online machine have the tags of a job? It caches the result for each set of tags."""
        alive = [member for member in self._cluster.member_views() if member.status == ALIVE]
        known: dict[frozenset[tuple[str, str]], bool] = {}

        def can_run(job: Job) -> bool:
            wanted = without_counts(job.tags)
            tags = frozenset(wanted.items())
            if tags not in known:
                known[tags] = any(has_tags(wanted, member.tags, member.facts) for member in alive)
            return known[tags]

        return can_run

    def job_name(self, uid: int) -> str:
        """The name of the job an execution belongs to, "" once it is gone."""
        return self._catalog.job_name(uid) or ""

    def executions(
        self, name: str, *, newest_first: bool, offset: int = 0, limit: int = 1000, only: Selection | None = None
    ) -> tuple[list[Execution], int]:
        """A page of a job's executions, open and final, and how many there are. Raises UnknownJob."""
        uid = self.job(name).uid
        page = self._tables.executions(uid, newest_first=newest_first, offset=offset, limit=limit, only=only)
        return self._with_reasons(page), self._tables.execution_count(uid, only)

    def due_now(self, status: Status | None = None) -> Selection:
        """Selects the executions that are due by the cluster's clock, which may differ from this machine's."""
        return Selection(self._cluster.cluster_wall_us(), status)

    def execution(self, name: str, public_id: str) -> Execution:
        """One execution of a job by its public id. Raises UnknownJob, UnknownExecution."""
        found = self._tables.execution(self.job(name).uid, public_id)
        if found is None:
            raise UnknownExecution(public_id)
        return self._with_reasons([found])[0]

    def run(self, run_id: str) -> list[Execution]:
        """All executions of a run, every attempt, oldest first; none while it waits for its turn. Raises
        UnknownExecution."""
        found = self._tables.run_executions(run_id)
        if not found and not self.run_goes_on(run_id):
            raise UnknownExecution(run_id)
        return self._with_reasons(found)

    def run_goes_on(self, run_id: str) -> bool:
        """Whether a run has an open execution, or an attempt that is still to be decided.

        An attempt that waits for an offline machine does not count: the run is over on all other machines.
        """
        if self._catalog.run_open.get(run_id):
            return True
        return any(pending.run_id == run_id and pending.kind != "away" for pending in self._pending())

    def runs(self, name: str) -> dict[str, list[str]]:
        """The unfinished runs of a job, each with the public ids of its open executions.

        The oldest run comes first. Runs that only wait come last. Raises UnknownJob.
        """
        uid, found = self.job(name).uid, dict[str, list[str]]()
        for execution in sorted(self._catalog.open.values(), key=lambda each: each.index):
            if execution.uid == uid:
                found.setdefault(execution.run_id, []).append(execution.public_id)
        for run_id in sorted({pending.run_id for pending in self._pending() if pending.uid == uid}):
            found.setdefault(run_id, [])
        return found

    def _pending(self) -> Iterator[PendingRun]:
        return (pending for pending in self._catalog.owed.values() if pending.kind not in START_NOTHING)

    def index(self) -> int:
        """The index of the last entry applied in memory. Jobs, tokens and `run_goes_on` reflect this index."""
        return self._catalog.applied[0]

    def index_on_disk(self) -> int:
        """The index of the last entry applied on disk, where executions are read. It lags by at most one write."""
        return self._tables.applied_index()

    def audit(self, before_index: int, limit: int) -> list[Record]:
        """Who changed what before an entry of the log, newest first."""
        return self._tables.audit(before_index, limit)

    def history(self, *, filters: Mapping[str, object], offset: int = 0, limit: int = 100) -> list[Execution]:
        """Executions of all jobs, newest first; `filters`: uid, agent, status, since_wall_us, until_wall_us."""
        return self._with_reasons(self._tables.history(filters=filters, offset=offset, limit=limit))

    def has_pruned_successes(self, uid: int) -> bool:
        """Whether a job has had successes that are no longer in its history."""
        return self._tables.has_pruned_successes(uid)

    def count_due(self, since_wall_us: int, until_wall_us: int) -> int:
        """How many executions of all jobs were due from one instant until just before another."""
        return self._tables.count_due(since_wall_us, until_wall_us)

    def failed_executions(
        self, status: Status, since_wall_us: int, until_wall_us: int, offset: int, limit: int
    ) -> list[tuple[int, int]]:
        """A page of (job uid, time) for the executions due in that period that ended with `status` (not success)."""
        return self._tables.failed_executions(status, since_wall_us, until_wall_us, offset, limit)

    def open_executions(self) -> Collection[Execution]:
        """The running and armed executions, from the catalog in memory."""
        return self._catalog.open.values()

    def open_ticks(self) -> list[int]:
        """The due times of the executions that run, are armed, or wait for their machine."""
        waiting = [pending.scheduled_wall_us for pending in self._catalog.owed.values() if pending.kind == "away"]
        return [one.scheduled_wall_us for one in self._catalog.open.values()] + waiting

    def _with_reasons(self, executions: list[Execution]) -> list[Execution]:
        """Add the reason for waiting to each armed execution that is due but cannot start yet."""
        return [
            replace(each, reason=why)
            if each.status is Status.ARMED and (why := self._cluster.why_waiting(each))
            else each
            for each in executions
        ]

    def output(self, execution: Execution, offset: int, most: int) -> OutputChunk:
        """Read a chunk of an execution's output on this agent. If the output is gone, return the recorded tail."""
        chunk = self._read_output(execution.id, offset, most)
        if chunk.ended and not chunk.data and offset == 0 and execution.status.final:
            return OutputChunk(execution.output_tail.encode(), len(execution.output_tail.encode()), True)
        return chunk

    def agent(self) -> AgentView:
        """This agent and its place in the cluster."""
        return self._cluster.agent_view()

    def members(self) -> Sequence[MemberView]:
        """Every member, by name."""
        return self._cluster.member_views()

    def offline(self) -> dict[str, MemberView]:
        """The members that are down or unreachable, by node id."""
        return {member.node_id: member for member in self.members() if member.status == FAILED}

    def leader(self) -> MemberView:
        """The current leader. Raises NoLeader."""
        for member in self._cluster.member_views():
            if member.leader:
                return member
        raise NoLeader("the cluster has no leader at the moment")

    def why_not_ready(self) -> str | None:
        """None when this agent can take writes, else the reason."""
        return self._cluster.why_not_ready()

    def explain(
        self, schedule: str, timezone: str = "", name: str = "", count: int = 5, *, crontab_days: bool = False
    ) -> Explained:
        """A schedule in words and its next ticks. `crontab_days`: as the field of a job. Raises InvalidSchedule."""
        return self._cluster.explain(schedule, timezone, name, count, crontab_days=crontab_days)

    def tokens(self) -> Sequence[Token]:
        """Every token (never its secret)."""
        return self._catalog.tokens()

    def token_by_hash(self, sha256: str) -> Token | None:
        """The token whose secret has this SHA-256, in hex."""
        return self._catalog.token_by_hash(sha256)
