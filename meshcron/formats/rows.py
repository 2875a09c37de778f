"""The rows that an agent keeps on disk, as Structs. The core chooses the rows; `store/` writes them.

Writing a row is an upsert by its key; `Drop` deletes by key. The catalog's rows are derived from the log. The runner's
rows (SeenRow, MarkRow) and the ballot belong to this agent alone and are never part of a snapshot.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from meshcron.domain.model import Execution, Member, Token


class LogRow(Struct, frozen=True, array_like=True):
    """One entry of the replicated log. `body` is the entry as JSON; `crc` chains over all entries before it."""

    index: int
    term: int
    crc: int
    body: bytes


class LogCut(Struct, frozen=True):
    """Delete the log up to and including `index`. The catalog's rows already contain its effects."""

    index: int
    erase: bool = False
    """Also empty the `-wal` file, which holds old versions of rows."""


class BallotRow(Struct, frozen=True):
    """Term and vote: durable before anybody learns of them."""

    term: int
    voted_for: str


class MetaRow(Struct, frozen=True, array_like=True):
    """The catalog's own scalars by name: applied index, term and chain CRC, clock, pause."""

    key: str
    value: str


LOCK = "lock "
"""The key prefix of the meta row that names a lock's holder. The name of the lock follows."""


class JobRow(Struct, frozen=True, array_like=True):
    """A job's definition at one revision, as JSON. `hidden` = deleted, kept while executions are open."""

    uid: int
    revision: int
    name: str
    definition: str
    current: bool
    hidden: bool
    created_wall_us: int


class JobStateRow(Struct, frozen=True, array_like=True):
    """What the cluster knows of a job besides its definition. `next_wall_us` 0 = never."""

    uid: int
    epoch: int
    cursor_wall_us: int
    next_wall_us: int
    success_count: int
    error_count: int
    last_success_wall_us: int
    last_error_wall_us: int
    last_status: str
    recorded: int
    """Finished executions kept: when it passes the job's `history.runs`, the leader prunes."""


class ExecutionRow(Struct, frozen=True):
    """An execution, open or final."""

    execution: Execution


class PendingRow(Struct, frozen=True, array_like=True):
    """A run that the leader must still decide.

    - `retry`, `child`, `queued`, `replace`: a retry, a child's run, a queued run, a replacing run.
    - `reboot`: the run for an agent's start.
    - `lock`: a run that waits for its job's lock.
    - `join`: a child that waits for its other parents.
    - `late`: a lost execution whose result may still come. `env` holds the Execution.
    - `away`: a run that waits for a machine that is down (core/catalog/away.py). `env` holds the index and `env` of the
      run's record, and the time since which the machine is down.
    """

    key: str
    uid: int
    kind: Literal["retry", "child", "queued", "replace", "reboot", "lock", "join", "late", "away"]
    run_id: str
    attempt: int
    trigger: str
    scheduled_wall_us: int
    due_cluster_us: int
    node_id: str
    env: str
    """JSON of the extra environment, "" when none."""


class CallRow(Struct, frozen=True, array_like=True):
    """The answer to a repeatable call, kept for ten minutes after the call's entry. `answer` is JSON."""

    key: str
    entry_index: int
    cluster_us: int
    kind: str
    """Which answer: job, stop, paused, member, token, resource."""
    answer: str


class MemberRow(Struct, frozen=True):
    """A member of the roster."""

    member: Member


class TokenRow(Struct, frozen=True):
    """A token of the API."""

    token: Token


class SeenRow(Struct, frozen=True, array_like=True):
    """What this agent knows of an execution it was ordered to run. `order` is the Order as JSON,
    `result` the ResultItem as JSON once there is one (the outbox)."""

    execution_id: str
    state: str
    session: int
    start_by_cluster_us: int
    pid: int
    process_start: int
    started_wall_us: int
    acknowledged: bool
    order: str
    result: str


class SpecRow(Struct, frozen=True, array_like=True):
    """A Spec this agent has accepted an order for, by digest."""

    digest: str
    spec: str


class MarkRow(Struct, frozen=True):
    """The runner's high-water mark of cluster time, and the highest fence it has obeyed."""

    cluster_us: int
    generation: int
    term: int
    cluster: str = ""
    """The cluster to which these values belong; "" = the runner knows none."""


Table = Literal["jobs", "job_states", "executions", "owed", "members", "tokens", "calls", "seen", "specs", "meta"]


class Drop(Struct, frozen=True):
    """Delete the rows with these keys.

    A key is (uid, revision) for jobs, the id for executions, and a string for owed, calls, seen, specs and meta.
    """

    table: Table
    keys: tuple[str | int | tuple[int, int], ...]


class DropHistory(Struct, frozen=True):
    """Delete old final executions of one job. Open executions always stay.

    The `keep_newest` newest by index stay, unless their last instant is before `before_wall_us`. The last instant is
    `finished_wall_us`, or else `scheduled_wall_us`.
    """

    uid: int
    keep_newest: int
    before_wall_us: int = 0


KeyedRow = (
    BallotRow
    | MarkRow
    | MetaRow
    | JobRow
    | JobStateRow
    | ExecutionRow
    | PendingRow
    | CallRow
    | MemberRow
    | TokenRow
    | SeenRow
    | SpecRow
)
Row = LogRow | LogCut | KeyedRow | Drop | DropHistory


class Loaded(Struct, kw_only=True):
    """Everything an agent reads at start, in key order; made by `store/`, taken by the core."""

    ballot: BallotRow
    log: list[LogRow]
    """The entries after the applied index, and the earlier entries that are still kept."""
    meta: dict[str, str]
    jobs: list[JobRow]
    job_states: list[JobStateRow]
    open_executions: list[Execution]
    owed: list[PendingRow]
    members: list[Member]
    tokens: list[Token]
    calls: list[CallRow]
    seen: list[SeenRow]
    specs: list[SpecRow]
    mark: MarkRow
