"""The committed state of the cluster in memory: jobs, open executions, owed runs, members, tokens, clock, pause.

It only holds and finds. Only `catalog.py` changes it, entry by entry.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Collection
from typing import TypeVar

import msgspec

from meshcron.core.catalog.state.locks import Locks
from meshcron.core.catalog.state.notice_queues import NoticeQueues, receivers_of
from meshcron.core.catalog.state.notice_runs import RunResults
from meshcron.core.catalog.state.notice_tracks import Track, load_tracks
from meshcron.core.catalog.state.summaries import Summaries
from meshcron.domain.commands import JobView
from meshcron.domain.model import Execution, Job, Member, Resource, ResourceKind, Status, Token
from meshcron.domain.notices import Delivery, Receiver
from meshcron.domain.pauses import Paused
from meshcron.formats.entries import Described
from meshcron.formats.protocol import FIRST, protocol_of
from meshcron.formats.rows import CallRow, JobRow, JobStateRow, Loaded, PendingRow

_encoder = msgspec.json.Encoder()
_job_decoder = msgspec.json.Decoder(Job)

_description: msgspec.json.Decoder[Described] = msgspec.json.Decoder(Described)

DESCRIPTION = "tags "
"""The rows of `meta` that hold the tags and facts of a member begin with this; its roster number follows."""

ASSIGNED = "assigned "
"""The rows of `meta` that hold the tags which admins assigned to a machine begin with this; its name follows."""

_tags: msgspec.json.Decoder[dict[str, str]] = msgspec.json.Decoder(dict[str, str])

_resource: msgspec.json.Decoder[Resource] = msgspec.json.Decoder(Resource)

_paused: msgspec.json.Decoder[Paused] = msgspec.json.Decoder(Paused)

PAUSED = "paused "
"""The rows of `meta` that tell more of a pause begin with this; the tag of its machines follows."""

DRILL = "drill"
"""This row of `meta` exists from `restore --as-new-cluster` until the cluster is resumed."""

RESOURCE = "resource "
"""The rows of `meta` that hold a resource begin with this; its kind and its name follow."""

DOWN = "down "
"""The rows of `meta` for the machines that were reported as down begin with this; the name follows."""

OUTAGE_CLOSED = "outage_closed"

Key = TypeVar("Key")


class JobState(msgspec.Struct):
    """A job and what the cluster knows of it. `next_wall_us` 0 = never."""

    job: Job
    uid: int
    revision: int
    created_wall_us: int
    epoch: int
    cursor_wall_us: int
    next_wall_us: int
    success_count: int = 0
    error_count: int = 0
    last_success_wall_us: int = 0
    last_error_wall_us: int = 0
    last_status: str = ""
    recorded: int = 0
    open_ids: set[str] = set()

    def state_row(self) -> JobStateRow:
        """The row of everything but the definition."""
        return JobStateRow(
            self.uid,
            self.epoch,
            self.cursor_wall_us,
            self.next_wall_us,
            self.success_count,
            self.error_count,
            self.last_success_wall_us,
            self.last_error_wall_us,
            self.last_status,
            self.recorded,
        )


def job_row(state: JobState, *, current: bool = True, hidden: bool = False) -> JobRow:
    """The row of a definition at its present revision."""
    definition = json_text(state.job)
    return JobRow(state.uid, state.revision, state.job.name, definition, current, hidden, state.created_wall_us)


def description_key(number: int) -> str:
    """The key in `meta` of the tags and facts of a member."""
    return f"{DESCRIPTION}{number}"


def resource_key(kind: ResourceKind, name: str) -> str:
    """The key in `meta` of a resource."""
    return f"{RESOURCE}{kind} {name}"


def json_text(value: object) -> str:
    """A value as it stands in a column."""
    return _encoder.encode(value).decode()


def _runs_at_starts(job: Job) -> bool:
    """Whether its schedule is `@reboot`; nothing else has the word in it (schedule.py)."""
    return "@reboot" in job.schedule.lower()


def _one_less(counts: Counter[Key], key: Key) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


class State:
    """The whole committed state, and the ways to find something in it."""

    def __init__(self) -> None:  # noqa: PLR0915 - one statement a thing that is held, and one for what it is
        self.cluster = ""
        self.applied: tuple[int, int, int] = (0, 0, 0)
        """Index, term and chain CRC of the last applied entry."""
        self.clock: tuple[int, int, int, int] = (0, 0, 0, 0)
        """Cluster time, wall clock and wall offset as last committed, and the clock epoch."""
        self.stepped_us = 0
        """How far the clocks went back when the present epoch began."""
        self.paused = False
        self.pauses: tuple[tuple[int, int], ...] = ()
        """(from, until) of the last pause, and of earlier ones whose ticks are not all decided, oldest first, by the
        wall clock. until = 0 while the pause lasts."""
        self.paused_parts: dict[str, Paused] = {}
        """What is known of the present pause of the whole cluster, under "", and the pauses of machines by their tag.
        These stay for a while after their end: ticks of that time may still have to be decided."""
        self.recovered: tuple[int, int] = (0, 0)
        """Before an operator's `recover`, ticks up to this wall instant may have run, of jobs older than this index."""
        self.generation = 0
        """The generation that the last `recover` opened."""
        self.jobs: dict[int, JobState] = {}
        self.hidden: dict[int, JobState] = {}
        self.uids: dict[str, int] = {}
        """The uids of the jobs that lists show, by name."""
        self.unlisted: dict[str, int] = {}
        """The uids of the commands that somebody ran by hand, by the names of their jobs, oldest first."""
        self.revisions: dict[tuple[int, int], Job] = {}
        """The older revisions of jobs that open executions still need, by uid and revision."""
        self.children: dict[str, set[int]] = defaultdict(set)
        self.reboots: set[int] = set()
        """The uids of the `@reboot` jobs."""
        self.locks = Locks()
        self.open: dict[str, Execution] = {}
        self.run_open: dict[str, set[str]] = defaultdict(set)
        """The ids of a run's open executions."""
        self.open_on: Counter[str] = Counter()
        """How many executions are open on each agent, by node id."""
        self.open_of: Counter[tuple[int, int]] = Counter()
        """How many executions are open of each revision of a job, by uid and revision."""
        self.owed: dict[str, PendingRow] = {}
        self.owed_of: dict[int, set[str]] = defaultdict(set)
        """The keys of the owed runs of each job."""
        self.late: list[tuple[int, str]] = []
        """When the lost executions were due, and the keys of their rows, oldest first (outcomes.py)."""
        self.away: dict[str, dict[int, set[str]]] = {}
        """The keys of the runs that wait for machines which are down, by node id and job."""
        self.away_count = 0
        self.retrying: dict[int, int] = defaultdict(int)
        """How many retries of each job wait. Until they are decided, its run is not over."""
        self.retrying_runs: dict[str, int] = defaultdict(int)
        """How many retries of each run wait."""
        self.members: dict[int, Member] = {}
        self.described: dict[int, Described] = {}
        """The tags and facts that members last gave themselves, by roster number."""
        self.assigned: dict[str, dict[str, str]] = {}
        """The tags that admins have assigned to machines, by name."""
        self.protocol = FIRST
        """The protocol that the cluster speaks."""
        self.roster_index = 0
        """Index of the last entry that changed who is a member or votes."""
        self.last_number = 0
        """The highest roster number ever given: none is given twice."""
        self.last_execution = 0
        """The highest number given to an execution; 0 before protocol 4 (`Fold.execution_number`)."""
        self.hand_over: tuple[int, int] = (0, 0)
        """Cluster time of the last hand-over, and how long there is none after it."""
        self.unused = True
        """Nobody has used this cluster yet: no job, no token beyond those of its members."""
        self.dissolved = ""
        """The cluster this one dissolved into."""
        self.token_map: dict[str, Token] = {}
        self.resources: dict[tuple[ResourceKind, str], Resource] = {}
        """The named things that jobs refer to, by kind and name."""
        self.receivers: dict[str, Receiver] = {}
        """Those of them that are told of jobs. Empty during a drill, so that nothing is sent or queued."""
        self.is_drill = False
        self.notices = NoticeQueues()
        self.summaries = Summaries()
        self.run_results = RunResults()
        self.tracks: dict[int, Track] = {}
        """What was told of each job, by uid."""
        self.down: dict[str, int] = {}
        """The machines that were reported as down, by name, with the wall time when each was last heard."""
        self.outage_closed = 0
        """The number of the last outage whose end was reported."""
        self.calls: dict[str, CallRow] = {}
        """First answers to calls that may be repeated, in the order of their entries (idempotency.py)."""
        self.call_bytes = 0

    @property
    def epoch(self) -> int:
        """The clock epoch: rises with each agreed step of the clocks backward."""
        return self.clock[3]

    # reading at start

    @staticmethod
    def load(loaded: Loaded) -> State:
        """The state as the rows on disk hold it, at their applied index."""
        state = State()
        state._load_meta(loaded.meta)
        states = {row.uid: row for row in loaded.job_states}
        for row in loaded.jobs:
            state._load_job(row, states)
        away = {row.key for row in loaded.owed if row.kind == "away"}
        for execution in loaded.open_executions:
            if f"away|{execution.id}" not in away:
                state.add_open(execution)
        for owed in loaded.owed:
            state.add_owed(owed)
        state.members = {member.number: member for member in loaded.members}
        state.token_map = {token.id: token for token in loaded.tokens}
        for call in sorted(loaded.calls, key=lambda row: row.entry_index):
            state.add_call(call)
        return state

    def take(self, loaded: Loaded) -> None:
        self.__dict__.update(State.load(loaded).__dict__)

    def member_of(self, node_id: str) -> Member | None:
        return next((one for one in self.members.values() if one.node_id == node_id), None)

    def _load_meta(self, meta: dict[str, str]) -> None:
        self.protocol = protocol_of(meta)
        self.roster_index = int(meta.get("roster", "0"))
        self.last_number = int(meta.get("number", "0"))
        self.last_execution = int(meta.get("execution", "0"))
        self.unused = "lived_in" not in meta
        self.dissolved = meta.get("dissolved", "")
        if "hand_over" in meta:
            last_us, hold_us = meta["hand_over"].split()
            self.hand_over = int(last_us), int(hold_us)
        self.cluster = meta.get("cluster", "")
        until_us, _, index = meta.get("recovered", "0").partition(" ")
        self.recovered = int(until_us), int(index or "0")
        self.generation = int(meta.get("generation", "0"))
        if "applied" in meta:
            index, term, crc = meta["applied"].split()
            self.applied = int(index), int(term), int(crc)
        if "clock" in meta:
            cluster_us, wall_us, offset_us, epoch = meta["clock"].split()
            self.clock = int(cluster_us), int(wall_us), int(offset_us), int(epoch)
        self.stepped_us = int(meta.get("stepped", "0"))
        descriptions = [_description.decode(text) for key, text in meta.items() if key.startswith(DESCRIPTION)]
        self.described = {one.number: one for one in descriptions}
        self.assigned = {key[len(ASSIGNED) :]: _tags.decode(meta[key]) for key in meta if key.startswith(ASSIGNED)}
        resources = [_resource.decode(text) for key, text in meta.items() if key.startswith(RESOURCE)]
        self.resources = {(one.kind, one.name): one for one in resources}
        self.locks.load(meta)
        self.is_drill = DRILL in meta
        self.receivers = {} if self.is_drill else receivers_of(resources)
        self.notices = NoticeQueues.load(meta)
        self.summaries = Summaries.load(meta)
        self.tracks = load_tracks(meta)
        self.run_results = RunResults.load(meta)
        self.down = {key.removeprefix(DOWN): int(text) for key, text in meta.items() if key.startswith(DOWN)}
        self.outage_closed = int(meta.get(OUTAGE_CLOSED, "0"))
        parts = [_paused.decode(text) for key, text in meta.items() if key.startswith(PAUSED)]
        self.paused_parts = {one.tag: one for one in parts}
        if "pause" in meta:
            paused, *instants = meta["pause"].split()
            self.paused = paused == "1"
            self.pauses = tuple(zip(map(int, instants[::2]), map(int, instants[1::2]), strict=True))

    def _load_job(self, row: JobRow, states: dict[int, JobStateRow]) -> None:
        job = _job_decoder.decode(row.definition)
        if not row.current:
            self.revisions[row.uid, row.revision] = job
            return
        kept = states[row.uid]
        loaded = JobState(
            job,
            row.uid,
            row.revision,
            row.created_wall_us,
            kept.epoch,
            kept.cursor_wall_us,
            kept.next_wall_us,
            kept.success_count,
            kept.error_count,
            kept.last_success_wall_us,
            kept.last_error_wall_us,
            kept.last_status,
            kept.recorded,
        )
        if row.hidden:
            self.hidden[row.uid] = loaded
        else:
            self.add_job(loaded)

    # small changes that keep the indexes true; called by catalog.py and idempotency.py

    def add_job(self, state: JobState) -> None:
        """A job becomes visible, or its definition changes."""
        self.remove_job(state.uid)
        self.jobs[state.uid] = state
        (self.uids if state.job.listed else self.unlisted)[state.job.name] = state.uid
        for parent in state.job.parent_jobs:
            self.children[parent].add(state.uid)
        if _runs_at_starts(state.job):
            self.reboots.add(state.uid)
        self.locks.add_job(state.uid, state.job)

    def remove_job(self, uid: int) -> None:
        state = self.jobs.pop(uid, None)
        if state is None:
            return
        (self.uids if state.job.listed else self.unlisted).pop(state.job.name, None)
        for parent in state.job.parent_jobs:
            self.children[parent].discard(uid)
        self.reboots.discard(uid)
        self.locks.remove_job(uid, state.job)

    def add_open(self, execution: Execution) -> None:
        """An execution opens, or an open one changes."""
        if execution.id not in self.open:
            self.run_open[execution.run_id].add(execution.id)
            self.open_on[execution.node_id] += 1
            self.open_of[execution.uid, execution.revision] += 1
            if state := self.job_state(execution.uid):
                state.open_ids.add(execution.id)
        self.open[execution.id] = execution

    def remove_open(self, execution: Execution) -> None:
        del self.open[execution.id]
        self.run_open[execution.run_id].discard(execution.id)
        if not self.run_open[execution.run_id]:
            del self.run_open[execution.run_id]
        _one_less(self.open_on, execution.node_id)
        _one_less(self.open_of, (execution.uid, execution.revision))
        if state := self.job_state(execution.uid):
            state.open_ids.discard(execution.id)

    def add_owed(self, row: PendingRow) -> None:
        """A run is owed. A row that changes keeps its job, its kind and its time."""
        if row.key not in self.owed:
            self.owed_of[row.uid].add(row.key)
            self.locks.count_waiting(row, 1)
            if row.kind == "retry":
                self.retrying[row.uid] += 1
                self.retrying_runs[row.run_id] += 1
            elif row.kind == "late":
                insort(self.late, (row.scheduled_wall_us, row.key))
            elif row.kind == "away":
                self.away.setdefault(row.node_id, {}).setdefault(row.uid, set()).add(row.key)
                self.away_count += 1
        self.owed[row.key] = row

    def remove_owed(self, key: str) -> None:
        row = self.owed.pop(key)
        self.owed_of[row.uid].discard(key)
        self.locks.count_waiting(row, -1)
        if not self.owed_of[row.uid]:
            del self.owed_of[row.uid]
        if row.kind == "late":
            del self.late[bisect_left(self.late, (row.scheduled_wall_us, key))]
        elif row.kind == "away":
            self._remove_away(row)
        elif row.kind == "retry":
            self.retrying[row.uid] -= 1
            self.retrying_runs[row.run_id] -= 1
            if not self.retrying_runs[row.run_id]:
                del self.retrying_runs[row.run_id]

    def _remove_away(self, row: PendingRow) -> None:
        self.away_count -= 1
        there = self.away[row.node_id]
        there[row.uid].discard(row.key)
        if not there[row.uid]:
            del there[row.uid]
        if not there:
            del self.away[row.node_id]

    @property
    def has_plain_receivers(self) -> bool:
        """Whether the credentials of any receiver are stored unencrypted."""
        return any(one.is_plain for one in self.receivers.values())

    def add_call(self, row: CallRow) -> None:
        self.calls[row.key] = row
        self.call_bytes += len(row.answer)

    def remove_call(self, key: str) -> None:
        self.call_bytes -= len(self.calls.pop(key).answer)

    def is_busy(self, state: JobState) -> bool:
        """Whether a run of a job is not over: something is open, or a retry is owed."""
        return bool(state.open_ids) or self.retrying.get(state.uid, 0) > 0

    def is_busy_beside(self, state: JobState, run_id: str) -> bool:
        """Whether another run of a job than this one is not over."""
        if self.retrying.get(state.uid, 0) > self.retrying_runs.get(run_id, 0):
            return True
        return any(self.open[id_].run_id != run_id for id_ in state.open_ids)

    # finding

    def owed_to(self, uid: int) -> list[PendingRow]:
        return [self.owed[key] for key in sorted(self.owed_of.get(uid, ()))]

    def waits_for(self, uid: int) -> list[str]:
        """The names of the machines that are down and for which a run of a job waits."""
        if uid not in self.owed_of:
            return []
        return sorted(one.name for one in self.members.values() if uid in self.away.get(one.node_id, ()))

    def job_state(self, uid: int) -> JobState | None:
        """A job by its uid, a deleted one with open executions included."""
        return self.jobs.get(uid) or self.hidden.get(uid)

    def named(self, name: str) -> JobState | None:
        """A visible job by its name."""
        uid = self.uids.get(name) or self.unlisted.get(name)
        return None if uid is None else self.jobs[uid]

    def definition(self, uid: int, revision: int) -> Job | None:
        """The definition that an execution of this revision runs."""
        state = self.job_state(uid)
        if state is not None and state.revision == revision:
            return state.job
        return self.revisions.get((uid, revision))

    def has_owed(self, kind: str, uid: int) -> bool:
        """Whether a run of that kind waits for a job (`queued`, `replace`)."""
        return f"{kind}|{uid}" in self.owed

    # what the service reads

    def lock_waits(self, uid: int) -> dict[str, str]:
        """The runs of a job that wait for its lock, first due first, and who holds it."""
        return lock_waits(self, uid)

    def lock_holder(self, lock: str) -> str:
        """The run that holds a lock, in words; "" where the lock is free."""
        return holder_text(self, lock)

    def jobs_with_lock(self, lock: str) -> Collection[int]:
        """The uids of the jobs that name a lock."""
        return self.locks.jobs.get(lock, ())

    def view(self, state: JobState) -> JobView:
        return JobView(
            job=state.job,
            uid=state.uid,
            revision=state.revision,
            created_wall_us=state.created_wall_us,
            next_wall_us=state.next_wall_us or None,
            success_count=state.success_count,
            error_count=state.error_count,
            last_success_wall_us=state.last_success_wall_us,
            last_error_wall_us=state.last_error_wall_us,
            last_status="running" if self._runs(state) else state.last_status,
            open_runs=len({self.open[id_].run_id for id_ in state.open_ids}),
            dependents=tuple(sorted(self.jobs[uid].job.name for uid in self.children.get(state.job.name, ()))),
        )

    def _runs(self, state: JobState) -> bool:
        return any(self.open[id_].status is Status.RUNNING for id_ in state.open_ids)

    def job_view(self, name: str) -> JobView | None:
        state = self.named(name)
        return None if state is None else self.view(state)

    def job_name(self, uid: int) -> str | None:
        state = self.job_state(uid)
        return None if state is None else state.job.name

    def token_by_hash(self, sha256: str) -> Token | None:
        return next((token for token in self.token_map.values() if token.sha256 == sha256), None)

    def deliveries(self) -> list[Delivery]:
        """How the last try to send a notification went, for each address."""
        return self.notices.deliveries(self.clock[2])

    def tokens(self) -> list[Token]:
        """Every token, oldest first."""
        return sorted(self.token_map.values(), key=lambda token: (token.created_wall_us, token.id))


AGENTS_NAMED_MAX = 3
"""How many agents of a holder are named. Of more, the number is told."""


def holder_text(state: State, lock: str) -> str:
    """The holder of a lock in words, `backup-db on db1`; "" where the lock is free."""
    holder = state.locks.holders.get(lock)
    if holder is None:
        return ""
    node_ids = {state.open[id_].node_id for id_ in state.run_open.get(holder.run_id, ())}
    if not node_ids:  # it waits for its next attempt
        node_ids = {row.node_id for row in state.owed_to(holder.uid) if row.run_id == holder.run_id}
    names = sorted(member.name for member in state.members.values() if member.node_id in node_ids)
    where = ", ".join(names) if len(names) <= AGENTS_NAMED_MAX else f"{len(names)} agents"
    name = state.job_name(holder.uid) or "a deleted job"
    return f"{name} on {where}" if where else name


def lock_waits(state: State, uid: int) -> dict[str, str]:
    """The runs of a job that wait for its lock, first due first, and who holds it."""
    job = state.jobs.get(uid)
    if job is None or job.job.lock not in state.locks.holders:
        return {}
    owed = [row for row in state.owed_to(uid) if row.kind not in ("join", "late", "away")]
    rows = [row for row in owed if row.run_id not in state.locks.runs]
    why = f"lock {job.job.lock} is held by {holder_text(state, job.job.lock)}"
    return {row.run_id: why for row in sorted(rows, key=lambda row: (row.scheduled_wall_us, row.run_id))}
