"""The messages between agents: one Struct for each, and one tagged union of them all.

An agent talks to itself with the same messages, so one agent and a mesh take the same path. Messages about executions
carry many of them, so that ten thousand ticks in one second are a handful of messages. On the wire a message is JSON. A
field named `payload` (bytes) travels in frames of its own behind it.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct, field

from meshcron.domain.model import Condition, Ending, Spec, Token
from meshcron.domain.notices import Outage
from meshcron.formats.ledger_messages import (
    Append,
    Appended,
    Fence,
    Forgotten,
    PreVote,
    PreVoteReply,
    SnapshotChunk,
    SnapshotWanted,
    TakeOver,
    Vote,
    VoteReply,
)


class Order(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Run one execution. `digest` names the Spec it needs."""

    execution_id: str
    node_id: str
    """The agent that gets the order: a published Run carries the orders of many agents."""
    uid: int
    revision: int
    digest: str
    run_id: str
    attempt: int
    scheduled_wall_us: int
    due_cluster_us: int
    start_by_cluster_us: int
    wait_until_cluster_us: int
    """Until when an accepted execution may wait for a free slot, if the agent does not restart."""
    timeout_us: int = 0
    env: dict[str, str] | None = None
    start_id: str = ""
    """The target agent's newest start that the sender has heard; "" = none. Any other start refuses the order."""


class Run(Struct, frozen=True, tag="run"):
    """Leader to agents: these executions are yours. Repeated until acknowledged."""

    fence: Fence
    cluster_us: int
    orders: tuple[Order, ...]
    specs: tuple[Spec, ...] = ()
    retired_keys: tuple[str, ...] = ()
    """The fingerprints of replaced cluster keys, if `specs` has secrets. An agent with such a key drops the message."""


AckState = Literal["accepted", "known", "stale", "late", "need_spec", "not_now"]


class Ack(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An agent's answer to one order."""

    execution_id: str
    state: AckState
    known: str = ""
    """With state `known`: accepted, starting, running, ended, late, stopped."""


class RunAck(Struct, frozen=True, tag="run_ack"):
    """Agent to leader: the answers to a Run."""

    fence: Fence
    acks: tuple[Ack, ...]


class StartedItem(Struct, frozen=True):
    execution_id: str
    started_wall_us: int


class StartedReport(Struct, frozen=True, tag="started"):
    """Agent to leader: these processes run. Never waited for, never acknowledged."""

    items: tuple[StartedItem, ...]


ResultKind = Literal["ended", "timeout", "killed", "failed", "lost", "skipped"]


AGENT_WAS_AWAY = "late: the agent was away"
ORDER_TOO_LATE = "late"
"""The reasons for an execution that never started because its machine or network was down when it was due."""


class ResultItem(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The final result of one execution. The agent keeps it in its outbox until the leader acknowledges it."""

    execution_id: str
    kind: ResultKind
    reason: str = ""
    started_wall_us: int = 0
    success: bool = False
    ending: Ending | None = None


class Result(Struct, frozen=True, tag="result"):
    """Agent to leader: outcomes. Repeated until acknowledged."""

    items: tuple[ResultItem, ...]


class ResultAck(Struct, frozen=True, tag="result_ack"):
    """Leader to agent: these outcomes are committed; the outbox may forget them."""

    execution_ids: tuple[str, ...]
    cluster_us: int


class StopItem(Struct, frozen=True, kw_only=True):
    execution_id: str
    kill: bool
    """False: only what has not started is stopped; a running process is left alone."""
    start_by_cluster_us: int


class Stop(Struct, frozen=True, tag="stop"):
    """Leader to agent: stop or kill these executions. Written down even for an unknown id, so that a later copy of
    its Run starts nothing."""

    fence: Fence
    cluster_us: int
    items: tuple[StopItem, ...]


class StopAckItem(Struct, frozen=True):
    execution_id: str
    state: Literal["not_started", "running", "ended"]


class StopAck(Struct, frozen=True, tag="stop_ack"):
    """Agent to leader: the state of each execution when the Stop arrived."""

    items: tuple[StopAckItem, ...]


# membership: heartbeats on PUB, admission at the gate

ADDRESSES_MAX = 8
"""The most addresses that an agent names for itself, more than the networks of a usual machine."""


class Endpoint(Struct, frozen=True, array_like=True):
    """Where an agent listens. This may change with each start."""

    host: str
    gate_port: int
    mesh_port: int
    pub_port: int


class Profile(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How an agent describes itself. It is trusted only for its own tags and address."""

    node_id: str
    name: str
    public_key: str
    """The agent's CURVE key (Z85), by which a newcomer will be known. The key of a node id never changes."""
    endpoint: Endpoint
    tags: dict[str, str]
    facts: dict[str, str]
    incarnation: int = field(name="session")
    """The number of this start of the agent. Messages with a lower number are stale."""
    priority: int = 100
    can_vote: bool = field(default=True, name="eligible")
    """False: `voter = never`, this agent neither votes nor holds the log."""
    version: str = ""
    protocol: int = 1
    """The highest protocol that the agent speaks (protocol.py)."""
    start_id: str = ""
    """The random id of this start. Two ids with one start number are two copies of a data directory. "" = not told."""
    boot_start: int = 0
    """The number of this agent's first start since its machine booted. 0 = not told."""
    addresses: tuple[str, ...] = ()
    """Every host (address or name) at which this agent may be reached, the best first, ADDRESSES_MAX at most. The ports
    are those of `endpoint`. Empty = only `endpoint.host`: agents without this field read that alone."""
    page: str = ""
    """Where others open this agent's web page: `http://:8080`, without a host where it listens on every address. "" =
    nowhere, or not told."""


class Heartbeat(Struct, frozen=True, tag="heartbeat", kw_only=True):
    """Tells all subscribers that the sender is alive. It promises nothing durable and never waits for the disk."""

    profile: Profile
    fence: Fence
    """The highest fence that the sender knows; a leader sends its own."""
    leader: str
    """Node id of the leader, as far as the sender knows; "" = it knows none."""
    cluster_us: int
    """The leader's stamp of cluster time; 0 from anybody else."""
    wall_us: int
    running: int
    applied_index: int
    """0 where the sender does not hold the log."""
    roster_index: int
    """The last change of members that the sender knows."""
    protocol: int = 1
    """The protocol that the cluster speaks, as far as the sender knows. The profile tells the highest that the sender
    speaks."""
    digest_index: int = 0
    """The index at which agents compare their rows, set by the leader. `digest`: the sender's there, 0 = none."""
    digest: int = 0
    suspects: tuple[str, ...] = ()
    """The node ids that the sender has not heard for too long."""
    failed: tuple[str, ...] = ()
    """The node ids of failed members, by the leader's verdict. Any other sender leaves this empty."""
    unheard: tuple[str, ...] = ()
    """The node ids of members that the sender listens to and does not hear: it may lack their addresses."""
    pause_us: int = 0
    """The longest time until the sender's next heartbeat. 0 = `Timing.beat_us`, as agents of the first release do."""
    may_pause: bool = False
    """The leader says that every member reads `pause_us`. False from any other sender."""
    condition: Condition | None = None
    """None = not told, as by agents of the first release."""
    unreached: tuple[str, ...] = ()
    """The node ids of members whose mesh port the sender dials without success. Older agents leave it empty."""
    unsubscribed: tuple[str, ...] = ()
    """The node ids of members whose publish port the sender cannot reach. They may still send heartbeats directly."""
    outage: Outage | None = None
    """An outage that was reported with `no_quorum`, until its end is in the sender's log."""


class Hello(Struct, frozen=True, tag="hello"):
    """An agent knocks at a gate, and says to which cluster it belongs already ("" = none yet)."""

    profile: Profile
    cluster: str
    generation: int
    unused: bool = field(default=True, name="virgin")
    """The sender's cluster has no job yet. It may dissolve into another one with the same key."""
    token: Token | None = None
    """The sender's own local token (the hash), committed with its admission."""
    echo: str = ""
    """The gate's last `Wait.nonce`. An old Hello that was stuck in a queue cannot contain it."""
    remembers: str = ""
    """If the sender has no cluster: the cluster whose orders it obeyed before this start, under this node id."""
    gate_key: str = ""
    """The fingerprint of the cluster key of the gate that received this Hello. The receiver sets it."""


class MemberInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A member, as agents without the log are told: committed facts, and where it was last heard."""

    node_id: str
    name: str
    number: int
    public_key: str
    voter: bool
    priority: int = 100
    can_vote: bool = field(default=True, name="eligible")
    leaving: bool = False
    endpoint: Endpoint | None = None
    """Where the member listens; None = the sender has not heard it since its own start."""
    addresses: tuple[str, ...] = ()
    incarnation: int = field(default=0, name="session")
    """The incarnation of the member that listens there; 0 = not told."""
    assigned_tags: tuple[tuple[str, str], ...] = ()
    """The tags that admins have assigned to it. Since protocol 4."""


class Welcome(Struct, frozen=True, tag="welcome", kw_only=True):
    """A gate's answer to a member: the cluster as it stands."""

    profile: Profile
    cluster: str
    generation: int
    roster_index: int
    members: tuple[MemberInfo, ...]
    leader: str
    last_index: int = 0
    """The last index of the answerer's log, with its term. An operator's `recover` looks for the newest. 0 = no log."""
    last_term: int = 0


class Wait(Struct, frozen=True, tag="wait"):
    """A gate's answer: try again, and do not form a cluster of your own while one is there."""

    profile: Profile
    cluster: str
    """"" = the answering agent is looking for a cluster too."""
    why: str
    unused: bool = field(default=True, name="virgin")
    gates: tuple[Endpoint, ...] = ()
    """Other gates that the newcomer should try, because the answering agent cannot admit members."""
    led: bool = False
    nonce: str = ""
    """The newcomer sends this back in `Hello.echo`, to prove that its Hello is fresh."""
    remembers: str = ""
    """As in Hello, where the answerer looks for a cluster, too."""


REMOVED = "it was removed from this cluster; start with an empty data directory"
"""The reason in `Refused` for a former member. `meshcron uninstall` recognizes it, also from older agents."""


class Refused(Struct, frozen=True, tag="refused"):
    """A gate's answer: no, for this reason; a person has to act."""

    why: str
    is_copy: bool = False
    """Another agent is running with a copy of the same data directory. The receiver must exit."""
    cluster: str = ""
    """Set if the sender's cluster was recovered without the receiver. That recovery opened `generation`."""
    generation: int = 0


class Redeem(Struct, frozen=True, tag="redeem"):
    """An invited machine asks a gate for the cluster key. The credential of the connection names the invitation."""

    name: str
    public_key: str
    """The machine's node key (Z85)."""
    protocol: int


class Pending(Struct, frozen=True, tag="pending"):
    """A gate's answer to Redeem: the use is not committed yet. Ask again, also at the leader's `gates`."""

    gates: tuple[tuple[str, int], ...] = ()


class Granted(Struct, frozen=True, tag="granted"):
    """The leader's answer to Redeem: the cluster key, encrypted for the key in the request."""

    sealed_key: str


class Admit(Struct, frozen=True, tag="admit"):
    """A member asks the leader to commit a newcomer that knocked at its gate."""

    profile: Profile
    token: Token | None = None
    roster_index: int = -1
    """The last change of members that the gate knew; -1 = an older release.

    The leader ignores this Admit if a member was removed after that change.
    """
    gate_key: str = ""
    """As in Hello. The leader ignores this Admit if a rotation has replaced that key."""


class RosterNews(Struct, frozen=True, tag="roster_news", kw_only=True):
    """A voter to an agent that does not hold the log: the members as of an index."""

    fence: Fence
    cluster: str
    roster_index: int
    members: tuple[MemberInfo, ...]


# asking another agent


class Call(Struct, frozen=True, tag="call", kw_only=True):
    """An HTTP request that another agent must answer. The receiver checks the token again and trusts no agent."""

    call_id: str
    """Rises with each call and each start of the asking agent, so that a forgotten call is not done again."""
    method: str
    path: str
    headers: dict[str, str]
    incarnation: int = field(default=0, name="session")
    """The receiver's incarnation, as the caller knows it.

    Only that incarnation answers. 0 = unknown; then a write is sent only once.
    """
    payload: tuple[bytes, ...] = ()


class Reply(Struct, frozen=True, tag="reply", kw_only=True):
    """A chunk of the answer to a Call, numbered from 0.

    The caller confirms a write only after it has applied `applied_index` itself.
    """

    call_id: str
    number: int
    last: bool
    status: int = 0
    """The HTTP status, in the first chunk. A 0 in that chunk means that the outcome of the call is unknown."""
    headers: dict[str, str] = {}
    applied_index: int = 0
    payload: tuple[bytes, ...] = ()


GateMessage = Hello | Welcome | Wait | Refused

RedeemResponse = Pending | Granted | Refused

MeshMessage = (
    Run
    | RunAck
    | StartedReport
    | Result
    | ResultAck
    | Stop
    | StopAck
    | Heartbeat
    | Admit
    | RosterNews
    | PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | Appended
    | TakeOver
    | Forgotten
    | SnapshotChunk
    | SnapshotWanted
    | Call
    | Reply
)

Message = MeshMessage | GateMessage | Redeem | RedeemResponse
