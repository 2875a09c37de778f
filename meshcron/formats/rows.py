"""The database rows of an agent, as Structs. The core produces the rows; `store/` writes them.

Writing a row is an upsert by its key; `Drop` deletes by key. The catalog's rows are derived from the log. The runner's
rows (SeenRow, MarkRow) and the ballot are local to this agent and are never part of a snapshot.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from meshcron.domain.model import Execution, Member, Token


class LogRow(Struct, frozen=True, array_like=True):
    """One entry of the replicated log. `body` is the entry as JSON; `crc` is chained over all earlier entries."""

    index: int
    term: int
    crc: int
    body: bytes


class LogPosition(Struct, frozen=True):
    """Identifies an entry of the replicated log. `crc` is chained over all earlier entries."""

    index: int = 0
    term: int = 0
    crc: int = 0


class LogCut(Struct, frozen=True):
    """Compact the log: delete the entries up to and including `index`, which have already been applied."""

    index: int
    erase: bool = False
    """Also empty the `-wal` file, which holds old versions of rows. With `index` 0, that is the only effect."""


class BallotRow(Struct, frozen=True):
    """The Raft term and vote of this agent. They are persisted before any other agent learns of them."""

    term: int
    voted_for: str


class MetaRow(Struct, frozen=True, array_like=True):
    """A key-value row of the `meta` table, for state such as the applied index, the clock or a pause."""

    key: str
    value: str


LOCK = "lock "
"""The key prefix of the `meta` row that records a lock's holder. The name of the lock follows."""


HEALTH = "health "
"""The key prefix of the `meta` rows that hold a job's health records. The job's uid and a node id follow."""

SUSPENSION = "suspension "
"""The key prefix of the `meta` row that holds the suspension of a job. The job's uid follows."""


class JobRow(Struct, frozen=True, array_like=True):
    """A job's definition at one revision, as JSON. `hidden` marks a deleted job that still has unfinished
    executions."""

    uid: int
    revision: int
    name: str
    definition: str
    current: bool
    hidden: bool
    created_wall_us: int


class JobStateRow(Struct, frozen=True, array_like=True):
    """A job's schedule position and counters. `next_wall_us` is 0 if the job has no next tick."""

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
    """The number of finished executions stored, without the older ones that `DropHistory` keeps in addition. The leader
    prunes the history when this exceeds `history.runs`."""


class ExecutionRow(Struct, frozen=True):
    """The row of one execution, finished or not."""

    execution: Execution


class PendingRow(Struct, frozen=True, array_like=True):
    """A waiting run, or bookkeeping about a run. Only pending_rows.py builds and reads it."""

    key: str
    uid: int
    kind: Literal[
        "retry", "child", "queued", "replace", "reboot", "lock", "join", "late", "away", "turn", "check", "progress",
        "excused",
    ]  # fmt: skip
    run_id: str
    attempt: int
    trigger: str
    scheduled_wall_us: int
    due_cluster_us: int
    node_id: str
    env: str


class CallRow(Struct, frozen=True, array_like=True):
    """The cached response to a request with an idempotency key, kept for ten minutes. `answer` is JSON."""

    key: str
    entry_index: int
    cluster_us: int
    kind: str
    """The type of the response: job, stop, paused, member, token, resource or wake."""
    answer: str


class MemberRow(Struct, frozen=True):
    member: Member


class TokenRow(Struct, frozen=True):
    token: Token


class SeenRow(Struct, frozen=True, array_like=True):
    """This agent's local record of an execution that it was ordered to run.

    `order` is the Order as JSON. `result` is the ResultItem as JSON, kept until the leader acknowledges it.
    """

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
    """A cached job Spec, stored by its digest when this agent accepts an order that needs it."""

    digest: str
    spec: str


class StandaloneRow(Struct, frozen=True, array_like=True):
    """A definition, a mark or a report of a standalone job that this machine holds, as JSON. It is local.

    One more row says when `when_idle` last ran.
    """

    key: str
    value: str


class MarkRow(Struct, frozen=True):
    """The runner's high-water mark of cluster time, and the highest fencing token that it has accepted."""

    cluster_us: int
    generation: int
    term: int
    cluster: str = ""
    """The cluster to which these values belong; "" = none yet."""


Table = Literal[
    "jobs", "job_states", "executions", "owed", "members", "tokens", "calls", "seen", "specs", "meta", "standalone"
]


class Drop(Struct, frozen=True):
    """Delete the rows with these keys.

    A key is (uid, revision) for jobs, the id for executions, and a string for most others.
    """

    table: Table
    keys: tuple[str | int | tuple[int, int], ...]


class DropHistory(Struct, frozen=True, omit_defaults=True):
    """Delete old finished executions of one job. Unfinished executions are always kept.

    The newest `keep_newest` by index are kept, unless their timestamp is before `before_wall_us`. The timestamp is
    `finished_wall_us`, or else `scheduled_wall_us`.
    """

    uid: int
    keep_newest: int
    before_wall_us: int
    keep_failed_runs: int = 0
    """Also keep all executions of this many of the newest failed runs, unless a run failed before `before_wall_us`. A
    run has failed if it has more failures than retries."""
    keep_last_run: bool = False
    """Also keep all executions of the newest run, at any age."""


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
    | StandaloneRow
)
Row = LogRow | LogCut | KeyedRow | Drop | DropHistory


class Loaded(Struct, kw_only=True):
    """All stored state that an agent loads at startup, in key order. `store/` builds it for the core."""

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
    standalone: list[StandaloneRow] = []
