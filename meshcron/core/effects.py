"""What the core asks of the world: imperative, frozen, small. Events (events.py) are how the world answers.

An effect with `after` = n leaves only when Persist number n, and all before it, are durable. An effect with `after` = 0
may leave at once: it shows nothing that is not durable already. The driver keeps that order, and the simulator crashes
in between.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain import notices
from meshcron.domain.model import Launch
from meshcron.formats.messages import Hello, MemberInfo, Message
from meshcron.formats.rows import Row


class Persist(Struct, frozen=True):
    """Write these rows in this order, durably, all or none. The event Persisted(n) answers. Several groups may be
    committed together, in the order of their numbers."""

    n: int
    rows: tuple[Row, ...]
    applied_index: int = 0
    """The last entry of the log that the catalog shows with these rows; 0 = none."""


class Send(Struct, frozen=True):
    """Hand a message to one agent; to the agent itself it comes back as MessageReceived."""

    to: str
    message: Message
    after: int = 0


class Publish(Struct, frozen=True):
    """Hand a message to every agent that listens to a topic, this one excepted. It may reach none of them."""

    topic: str
    message: Message


class SendSnapshot(Struct, frozen=True):
    """Bring the catalog as it stands on our disk to an agent that lacks too much of the log. Ends with the event
    SnapshotSent; there it arrives as SnapshotArrived."""

    to: str
    term: int


class InstallSnapshot(Struct, frozen=True):
    """Put the snapshot that just arrived in the place of catalog and log, all or nothing. Counts as Persist `n` and is
    answered by Persisted(n)."""

    n: int
    index: int
    term: int
    crc: int


class SendJoinRequest(Struct, frozen=True):
    """Say Hello at a gate. An answer comes back as JoinResponded."""

    host: str
    port: int
    hello: Hello


class Connect(Struct, frozen=True):
    """Let these members in from now on, and no others, and dial those that are to be heard (`dial`)."""

    cluster: str
    generation: int
    members: tuple[MemberInfo, ...]
    dial: frozenset[str]


class StartOver(Struct, frozen=True):
    """This agent's cluster is dissolved or goes on without it, or its disk has forgotten what it promised: set its
    database aside and begin as a newcomer."""

    why: str
    after: int = 0


class Respond(Struct, frozen=True):
    """The outcome of a Proposed call: a value, or one of our errors."""

    call_id: str
    outcome: object
    after: int = 0


class StartProcess(Struct, frozen=True):
    """Start a process, once. Ends as ProcessStarted then ProcessEnded, or as ProcessNotStarted."""

    launch: Launch
    after: int = 0


class AdoptProcess(Struct, frozen=True):
    """Find out what became of a process that an earlier start of this agent has started, or was about to start. `pid` 0
    = that start ended before it could write the pid down: look for the process by its folder. Ends as ProcessStarted
    (it lives) and then ProcessEnded, as ProcessEnded (its status was found), or as ProcessLost."""

    execution_id: str
    pid: int
    process_start: int
    memory_bytes: int = 0
    """The limit on its memory; 0 = none."""
    rebooted: bool = False
    """The machine has booted since it accepted the execution."""


class SignalProcess(Struct, frozen=True):
    """Send TERM to the whole group of a process. With `force` send KILL, also to grandchildren that left the group."""

    execution_id: str
    force: bool


class ForgetProcess(Struct, frozen=True):
    """The outcome of an execution is committed: keep its output, and release all else."""

    execution_id: str
    after: int = 0


class Deliver(Struct, frozen=True):
    """Send a notification to its receiver. The event Delivered answers, also if it cannot be sent."""

    message: notices.Message
    receiver: notices.Receiver
    after: int = 0


class Alarm(Struct, frozen=True):
    """Tell the operator. `code` is a stable word, `text` a sentence with the remedy."""

    code: str
    text: str


class LogLine(Struct, frozen=True):
    """Log what has happened to a machine."""

    text: str
    machine: str
    is_warning: bool = False


class Halt(Struct, frozen=True):
    """The agent cannot go on and must exit with this reason."""

    why: str


Effect = (
    Persist
    | Send
    | Publish
    | SendSnapshot
    | InstallSnapshot
    | SendJoinRequest
    | Connect
    | StartOver
    | Respond
    | StartProcess
    | AdoptProcess
    | SignalProcess
    | ForgetProcess
    | Deliver
    | Alarm
    | LogLine
    | Halt
)
