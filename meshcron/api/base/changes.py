"""Collects changes in the cluster, and sends them once a second to the clients of `GET /v1/events`.

An event says what changed, but not how: the client fetches the details. Therefore several changes of one object need
only one event, and a client that missed events only has to fetch again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Protocol

from msgspec.structs import replace

from meshcron.errors import NoEvents
from meshcron.formats.rows import (
    HEALTH,
    LOCK,
    SUSPENSION,
    Drop,
    DropHistory,
    ExecutionRow,
    JobRow,
    JobStateRow,
    MetaRow,
    Row,
)
from meshcron.service.cluster_views import MemberView
from meshcron.service.schema import views
from meshcron.service.service import Service
from meshcron.service.standalone import MachineNotes, Note

TURN_SECONDS = 1.0
"""The time between two messages. All clients share one timer, which runs only while there are clients."""

COMMENT_TURNS = 15
"""Every client gets a message at least once in this many rounds. Otherwise proxies consider the stream dead."""

COMMENT = b": nothing new\n\n"

CLIENTS_MAX = 1000

NAMED_MAX = 50
"""The most events of one kind in a second. If more objects changed, one event without a name replaces them all."""

CLIENTS_PER_BATCH = 50
"""How many clients get a message in one loop iteration: about 2 ms. This is a count and not a time budget, so that
`close` cannot overtake a message that is still being sent."""


class Subscriber(Protocol):
    """A client of the event stream."""

    def publish(self, data: bytes) -> None:
        """Sends data, or disconnects the client if it does not read."""

    def end(self) -> None:
        """Ends the stream."""


class Changes:
    """Collects changes and sends them to the subscribers."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._clients: dict[Subscriber, None] = {}
        self._changed: dict[str, dict[str, str]] = {}
        """Kind -> id -> name. Holds at most NAMED_MAX + 1 entries of a kind."""
        self._names: Sequence[str] = ()
        self._members: dict[str, MemberView] = {}
        self._leader = ("", "")
        self._notes: dict[int, list[Note]] = {}
        self.turns = 0
        """How many rounds of events have been sent."""
        self._timer: asyncio.TimerHandle | None = None
        self.clients_max = CLIENTS_MAX

    def add(self, client: Subscriber) -> None:
        """Adds a subscriber. Raises NoEvents if there are too many."""
        if len(self._clients) >= self.clients_max:
            why = f"{len(self._clients)} clients are already subscribed to the events of this agent"
            raise NoEvents(why, "connect to another agent, or poll the API instead")
        if not self._clients:
            self._poll()
            self._changed.clear()  # changes from before the first subscriber
            self._timer = asyncio.get_running_loop().call_later(TURN_SECONDS, self.turn)
        self._clients[client] = None

    def remove(self, client: Subscriber) -> None:
        """Removes a subscriber."""
        self._clients.pop(client, None)
        if not self._clients and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def count(self) -> int:
        """How many clients there are."""
        return len(self._clients)

    async def close(self) -> None:
        """Ends all streams when the agent stops."""
        self.clients_max = 0
        clients = list(self._clients)
        for at in range(0, len(clients), CLIENTS_PER_BATCH):
            for client in clients[at : at + CLIENTS_PER_BATCH]:
                client.end()
            await asyncio.sleep(0)

    def on_rows_written(self, rows: Sequence[Row]) -> None:
        """Notes the catalog rows that were written to disk. No rows means that a snapshot replaced everything."""
        if not self._clients:
            return
        if not rows:
            self._note_all("job", "run")
        for row in rows:
            match row:
                case ExecutionRow():
                    self._note("run", row.execution.run_id, self._service.job_name(row.execution.uid))
                    self._note_job(row.execution.uid)
                case JobRow() | JobStateRow() | DropHistory():
                    self._note_job(row.uid)
                case MetaRow("pause"):
                    self._note_all("job")
                case MetaRow(key) | Drop("meta", (str(key),)) if key.startswith(SUSPENSION):
                    self._note_job(int(key.removeprefix(SUSPENSION)))
                case MetaRow(key) if key.startswith(HEALTH):
                    self._note_job(int(key.split()[1]))
                case MetaRow(key):
                    self._note_lock(key)
                case Drop("meta", keys):
                    for dropped in keys:
                        self._note_lock(str(dropped))

    def _note_lock(self, key: str) -> None:
        """Notes all jobs that use a lock whose holder changed, because they show the holder."""
        if key.startswith(LOCK):
            for uid in self._service.catalog.jobs_with_lock(key.removeprefix(LOCK)):
                self._note_job(uid)

    def turn(self) -> None:
        """Sends the changes since the last round."""
        self._timer = asyncio.get_running_loop().call_later(TURN_SECONDS, self.turn)
        self.turns += 1
        self._poll()
        message = b"".join(_events(kind, things) for kind, things in self._changed.items())
        self._changed.clear()
        if self.turns % COMMENT_TURNS == 0:
            message = message or COMMENT
        if message:
            self.publish(message)

    def publish(self, message: bytes) -> None:
        """Sends this to every client."""
        self._tell(list(self._clients), message)

    def _tell(self, clients: Sequence[Subscriber], message: bytes) -> None:
        for client in clients[:CLIENTS_PER_BATCH]:
            client.publish(message)
        if len(clients) > CLIENTS_PER_BATCH:
            asyncio.get_running_loop().call_soon(self._tell, clients[CLIENTS_PER_BATCH:], message)

    # What changed

    def _poll(self) -> None:
        """Notes the changes that the log does not report: members, the leader, deleted and standalone jobs."""
        names = self._service.job_names()
        if names is not self._names:  # the same list until a job is added or deleted
            for name in set(self._names).difference(names):
                self._note("job", name, name)
            self._names = names
        before, self._notes = self._notes, MachineNotes(self._service).all()
        for uid in sorted(before.keys() | self._notes.keys()):
            if before.get(uid) != self._notes.get(uid):
                self._note_job(uid)
        members = {member.node_id: member for member in self._service.cluster.member_views()}
        leader = next(((member.node_id, member.name) for member in members.values() if member.leader), ("", ""))
        if leader != self._leader:
            self._leader = leader
            self._note("leader", *leader)
        known = {node_id: _stable_fields(member) for node_id, member in members.items()}
        if known != self._members:
            for node_id in known.keys() | self._members.keys():
                old, new = self._members.get(node_id), known.get(node_id)
                if old != new and (member := new or old):
                    self._note("member", node_id, member.name)
            self._members = known

    def _note_job(self, uid: int) -> None:
        if name := self._service.job_name(uid):  # _poll records deleted jobs
            self._note("job", name, name)

    def _note(self, kind: str, id_: str, name: str) -> None:
        things = self._changed.setdefault(kind, {})
        if len(things) <= NAMED_MAX:
            things[id_] = name

    def _note_all(self, *kinds: str) -> None:
        for kind in kinds:
            self._changed[kind] = {str(number): "" for number in range(NAMED_MAX + 1)}


def _stable_fields(member: MemberView) -> MemberView:
    """A member without the fields that change all the time, and without `leader`, which has its own event."""
    return replace(member, running=0, clock_skew_ms=0, condition=None, silent_us=None, leader=False)


def _events(kind: str, things: dict[str, str]) -> bytes:
    named: Iterable[tuple[str, str]] = things.items() if len(things) <= NAMED_MAX else [("", "")]
    return b"".join(
        f"event: {kind}\ndata: ".encode() + views.encode({"name": name, "id": id_}) + b"\n\n" for id_, name in named
    )
