"""The events that the core hears: past tense, frozen, small. Effects (effects.py) are what it asks in return."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.commands import Command
from meshcron.domain.model import Ending
from meshcron.domain.notices import SendResult
from meshcron.formats.messages import Endpoint, GateMessage, Hello, Message
from meshcron.formats.rows import Loaded


class Woke(Struct, frozen=True):
    """The instant named by `next_wakeup()` came, or the driver's re-check found it passed."""


class Proposed(Struct, frozen=True):
    """Somebody asks for a change. The effect Answer with the same `call_id` (random, from the shell) answers it. `key`:
    the same key within ten minutes means the same call, which gets the first answer; "" = a call of its own."""

    call_id: str
    command: Command
    key: str = ""


class Persisted(Struct, frozen=True):
    """Persist number n and all before it are durable."""

    n: int


class MessageReceived(Struct, frozen=True):
    """A message from an agent whose identity the transport has verified."""

    sender: str
    message: Message


class HigherGeneration(Struct, frozen=True):
    """A member that lives in a higher generation than ours has sent something."""

    sender: str
    generation: int


class PeerGone(Struct, frozen=True):
    """Evidence that an agent's process is gone: its host closed our connection and refuses new ones."""

    node_id: str


class Found(Struct, frozen=True):
    """A gate may be at this address: by mDNS, by --join, or because it was there before. Trusted for nothing else.
    `node_id` "" = nobody said whose it is. `joined`: the operator named it."""

    host: str
    port: int
    node_id: str = ""
    joined: bool = False


class HelloHeard(Struct, frozen=True):
    """An agent has knocked at our gate. `Agent.answer` has answered it."""

    hello: Hello


class JoinResponded(Struct, frozen=True):
    """A gate has answered us."""

    host: str
    port: int
    message: GateMessage


class SnapshotSent(Struct, frozen=True):
    """An agent has taken over a snapshot of ours, or has not."""

    to: str
    arrived: bool


class SnapshotArrived(Struct, frozen=True):
    """A whole snapshot from an agent whose identity the transport has verified: the catalog at an entry."""

    sender: str
    leader_term: int
    index: int
    term: int
    crc: int
    catalog: Loaded
    """The catalog. Its log, ballot and runner's rows are empty."""


class Delivered(Struct, frozen=True):
    """What became of one try to send a notification."""

    id: str
    """The id of the message."""
    result: SendResult


class TagsChanged(Struct, frozen=True):
    """The operator changed this agent's tags."""

    tags: dict[str, str]


class EndpointChanged(Struct, frozen=True):
    """This machine has other addresses, or they are told for the first time."""

    endpoint: Endpoint
    addresses: tuple[str, ...] = ()
    """Every host at which others may reach this agent (messages.Profile)."""


class ProcessStarted(Struct, frozen=True):
    """A process runs. `process_start` is the kernel's start time of it in clock ticks since boot: with the pid it
    names the process for good."""

    execution_id: str
    pid: int
    process_start: int
    started_wall_us: int


class ProcessNotStarted(Struct, frozen=True):
    """A process could not be started. Nothing ran, for certain. `why` is for the record."""

    execution_id: str
    why: str


class ProcessEnded(Struct, frozen=True):
    """A process has ended, and it is known how."""

    execution_id: str
    ending: Ending
    started_wall_us: int = 0
    """Known only for a process that was found ended after a restart; 0 otherwise."""
    why: str = ""
    """What the record says besides the exit code, such as a limit that the process has passed."""


class ProcessLost(Struct, frozen=True):
    """Neither a process nor a status was found. What became of the execution is unknown."""

    execution_id: str
    why: str


ProcessEvent = ProcessStarted | ProcessNotStarted | ProcessEnded | ProcessLost


class ProcessesChanged(Struct, frozen=True):
    """What happened to several processes, in order. In a burst of jobs one turn takes them all."""

    changes: tuple[ProcessEvent, ...]


Event = (
    Woke
    | Proposed
    | Persisted
    | MessageReceived
    | HigherGeneration
    | PeerGone
    | Found
    | HelloHeard
    | JoinResponded
    | SnapshotSent
    | SnapshotArrived
    | Delivered
    | TagsChanged
    | EndpointChanged
    | ProcessEvent
    | ProcessesChanged
)
