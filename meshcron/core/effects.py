"""Effects: the immutable instructions that the core returns to the runtime. The results come back as events
(events.py).

Disk writes (Persist effects) are numbered. The `after` field of another effect is the number of the write that it must
wait for: that write and all earlier ones must be durable first. If `after` is 0, the effect reveals only durable state
and may be performed immediately. The driver enforces this order, and the simulator injects crashes between effects.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain import notices
from meshcron.domain.model import Launch
from meshcron.formats.messages import Hello, MemberInfo, Message
from meshcron.formats.rows import Row


class Persist(Struct, frozen=True):
    """Write these rows to disk atomically and in order. The runtime confirms with the event Persisted(n).

    Several Persist effects may share one transaction, in the order of their numbers.
    """

    n: int
    rows: tuple[Row, ...]
    applied_index: int = 0
    """The index of the last log entry whose changes are included in these rows, or 0 if there is none."""


class Send(Struct, frozen=True):
    """Send a message to one agent. A message to this agent itself comes back as a MessageReceived event."""

    to: str
    message: Message
    after: int = 0


class Publish(Struct, frozen=True):
    """Broadcast a message to all other agents that subscribe to a topic. Delivery is not guaranteed."""

    topic: str
    message: Message


class SendSnapshot(Struct, frozen=True):
    """Send a snapshot of the stored state to a follower that is too far behind to catch up from the log.

    The sender then gets a SnapshotSent event, and the follower a SnapshotArrived event.
    """

    to: str
    term: int


class InstallSnapshot(Struct, frozen=True):
    """Atomically replace the stored state and log with the received snapshot. Confirmed by Persisted(n), like a
    Persist."""

    n: int
    index: int
    term: int
    crc: int


class SendJoinRequest(Struct, frozen=True):
    """Send a join request to another agent's join port. The response arrives as a JoinResponded event."""

    host: str
    port: int
    hello: Hello


class Connect(Struct, frozen=True):
    """Accept connections from exactly these members from now on, and connect to those in `dial`."""

    cluster: str
    generation: int
    members: tuple[MemberInfo, ...]
    dial: frozenset[str]


class StartOver(Struct, frozen=True):
    """Move the database aside and restart the agent with a new node id.

    This is needed when the cluster was dissolved, when the cluster was recovered without this agent, or when the disk
    lost acknowledged data.
    """

    why: str
    after: int = 0


class Respond(Struct, frozen=True):
    """Respond to the client request of a Proposed event. `outcome` is the result or a MeshcronError."""

    call_id: str
    outcome: object
    after: int = 0


class StartProcess(Struct, frozen=True):
    """Start a job's process, once. The runtime reports ProcessStarted and then ProcessEnded, or ProcessNotStarted."""

    launch: Launch
    after: int = 0


class AdoptProcess(Struct, frozen=True):
    """Reattach to a process that the agent started, or was about to start, before the agent restarted.

    `pid` is 0 if the pid was never saved; the runtime then finds the process by its directory. The runtime reports
    ProcessStarted and later ProcessEnded if the process is alive, ProcessEnded if only its exit status is found, and
    otherwise ProcessLost.
    """

    execution_id: str
    pid: int
    process_start: int
    memory_bytes: int = 0
    """The memory limit of the process, or 0 for no limit."""
    rebooted: bool = False
    """True if the machine has rebooted since the agent accepted the execution."""


class SignalProcess(Struct, frozen=True):
    """Send SIGTERM to a job's process group. With `force`, send SIGKILL, also to descendants that left the group."""

    execution_id: str
    force: bool


class ForgetProcess(Struct, frozen=True):
    """Release the resources of an execution whose result is committed. Its output is kept."""

    execution_id: str
    after: int = 0


class Deliver(Struct, frozen=True):
    """Send a notification to its receiver. The runtime always reports the result with a Delivered event."""

    message: notices.Message
    receiver: notices.Receiver
    after: int = 0


class Alarm(Struct, frozen=True):
    """Log a warning for the operator. `code` is a stable identifier, and `text` describes the problem and the
    remedy."""

    code: str
    text: str


class LogLine(Struct, frozen=True):
    """Log an event that concerns a machine, such as joining the cluster or going offline."""

    text: str
    machine: str
    is_warning: bool = False


class Halt(Struct, frozen=True):
    """Exit the agent because of a fatal condition. `why` is the error message."""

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
