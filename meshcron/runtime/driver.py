"""Connects the core (the agent's logic, which does no I/O) to the disk, the network and job processes.

The driver passes events to the core, performs the actions ("effects") that the core returns, in order, and runs its
timer. Database writes are numbered and go to the writer thread. An effect with `after=n` waits until write n is
durable.

A bug, such as a failed assertion in the core, stops the agent, because memory and disk may be inconsistent by then. The
next start continues from the disk, as after a crash. Only the leader's decisions about one job are exempt
(core/leader/CONTAINMENT.md).
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from meshcron.containment import INTERNAL_ERROR, contain
from meshcron.core import effects
from meshcron.core.agent import Agent
from meshcron.core.effects import Effect
from meshcron.core.events import (
    Delivered,
    Event,
    HelloHeard,
    MessageReceived,
    Persisted,
    ProcessesChanged,
    ProcessEvent,
    Proposed,
    ProposedBatch,
    Stopping,
    Woke,
)
from meshcron.domain.commands import Command
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant, Launch, Status
from meshcron.domain.notices import Message as Notification
from meshcron.domain.notices import Receiver, SendResult
from meshcron.domain.standalone import PauseLocally
from meshcron.domain.suspensions import Suspect
from meshcron.errors import NoLeader, OutcomeUnknown
from meshcron.formats.messages import GateMessage, Hello, Message
from meshcron.formats.rows import Row
from meshcron.runtime.crash_causes import explain_crash

ENDING = "this agent is shutting down; try another one"

PROCESS_EFFECTS = (
    effects.StartProcess,
    effects.AdoptProcess,
    effects.CancelProcess,
    effects.SignalProcess,
    effects.ForgetProcess,
)
"""Effects that concern only one job process. An OSError in them, such as a full disk, does not stop the agent."""

DurableCallback = Callable[[Sequence[Row]], None]
"""A callback that receives the rows of each catalog write once it is durable.

After a snapshot install it receives no rows.
"""

Deliverer = Callable[[Notification, Receiver], None]
"""A function that starts sending a notification and returns at once.

It later passes a Delivered event to the driver, whether or not the delivery succeeded.
"""

NO_DELIVERER = "this agent cannot send notifications"

EVENTS_PER_ITERATION = 64
"""Maximum number of process events per event loop iteration, about 5 ms of work.

The limit lets the messages that renew the leader's lease through.
"""

CALLS_PER_ITERATION = 64
"""Maximum number of write requests per event loop iteration. It bounds the length of a turn, like the limit above."""

FINISH_SECONDS = 5.0
"""How long a stopping agent waits for pending writes, so that it can start the processes that depend on them."""

FINISH_POLL_SECONDS = 0.002

JOBS_POLL_SECONDS = 0.02

HAND_BACK_SECONDS = 2.0
"""How long a stopping agent waits until the leader has acknowledged the runs that it hands back or reports."""

IN_FLIGHT_SECONDS = 0.05
"""How long a stopping agent stays for run requests that are in flight, from the leader or, as the leader, to others."""

log = structlog.get_logger("meshcron")


def now() -> Instant:
    """Read the boot clock and the wall clock.

    Unlike the event loop's clock, CLOCK_BOOTTIME keeps counting during suspend.
    """
    boot_us, waking_us = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000, time.monotonic_ns() // 1000
    return Instant(boot_us, wall_clock_us(), boot_us - waking_us)


def wall_clock_us() -> int:
    """The wall clock, in microseconds since the Unix epoch."""
    return time.time_ns() // 1000


def monotonic_seconds() -> float:
    """Read the monotonic clock, for measuring intervals."""
    return time.monotonic()


class RowWriter(Protocol):
    """Writes rows durably in the order of submission, and reports progress through `Driver.on_persisted`."""

    def submit(self, n: int, rows: tuple[Row, ...]) -> None: ...


class Network(Protocol):
    """The operations that the driver needs to reach other agents."""

    def send(self, to: str, message: Message) -> None: ...
    def publish(self, topic: str, message: Message) -> None: ...
    def connect(self, effect: effects.Connect) -> None: ...
    def on_leader_changed(self, node_id: str) -> None: ...
    def request_join(self, effect: effects.SendJoinRequest) -> None: ...
    def send_snapshot(self, effect: effects.SendSnapshot) -> None: ...
    def send_magic_packets(self, effect: effects.SendMagicPackets) -> None: ...
    def install_snapshot(self, effect: effects.InstallSnapshot) -> None: ...


class ProcessControl(Protocol):
    """The operations that the driver needs to start, signal and track job processes."""

    def launch(self, launch: Launch) -> None: ...
    def adopt(self, execution_id: str, pid: int, process_start: int, memory_bytes: int, rebooted: bool) -> None: ...
    def cancel(self, execution_id: str) -> None: ...
    def signal(self, execution_id: str, force: bool) -> None: ...
    def forget(self, execution_id: str) -> None: ...


class EtcdClient(Protocol):
    """Performs the core's requests to etcd, if the cluster's log is there."""

    def start(self, handle: Callable[[Event], None], fail: Callable[[Exception], None]) -> None: ...
    def perform(self, request: effects.EtcdRequest) -> None: ...
    def install_snapshot(self, effect: effects.InstallSnapshot) -> bool: ...


class Driver:
    """Passes events to the core (the agent's I/O-free logic) and performs the actions that it returns."""

    def __init__(
        self,
        agent: Agent,
        node_id: str,
        writer: RowWriter,
        processes: ProcessControl,
        network: Network,
        *,
        now: Callable[[], Instant],
        on_halt: Callable[[str], None],
        on_start_over: Callable[[str], None],
        etcd: EtcdClient | None = None,
    ) -> None:
        self._agent = agent
        self._node_id = node_id
        self._writer = writer
        self._processes = processes
        self._network = network
        self._etcd = etcd
        self._now = now
        self._on_halt = on_halt
        self._on_start_over = on_start_over
        self._loop: asyncio.AbstractEventLoop
        self._timer: asyncio.TimerHandle | None = None
        self._setting = False
        self._inbox: deque[Event] = deque()
        self._changes: deque[ProcessEvent] = deque()
        """Process events that wait for the next event loop iteration."""
        self._calls: deque[Proposed] = deque()
        """Write requests that wait for the next event loop iteration. The core has not seen them."""
        self._handling = False
        self._unsubmitted: list[effects.Persist] = []
        """The writes of the events in progress. The writer gets them together, so that they share a commit."""
        self._durable = 0
        self._pending_writes: deque[tuple[int, int, Sequence[Row]]] = deque()
        """Catalog writes that are not durable yet: (write number, applied log index, rows)."""
        self._on_durable: DurableCallback | None = None
        self._deliverer: Deliverer | None = None
        self.list_containers: Callable[[str], None]
        """Performs ListContainers. It must be set before the event loop continues after `start`."""
        self.on_idle: Callable[[], None] = lambda: None
        """Starts the `when_idle` command, and returns at once."""
        self.on_suspect: Callable[[Suspect], None] = lambda _: None
        """Records the job on which the agent is about to stop."""
        self.index_on_disk = agent.state.applied.index
        """The index of the last log entry whose effects are visible to readers of the database."""
        self._held: deque[Effect] = deque()
        self._proposals: dict[str, asyncio.Future[object]] = {}
        self._closed = False
        self._finishing = False
        """True while the closed driver waits to start the last processes."""
        self._leader = ""

    def start(self) -> None:
        """Start the core. Must be called on the running event loop."""
        self._loop = asyncio.get_running_loop()
        if self._etcd:
            self._etcd.start(self.handle, self._fail)
        self._run_guarded(lambda: self._perform(self._agent.start(self._now())))
        self._run_guarded(self._submit)
        self._drain()

    def close(self) -> None:
        """Stop handling events. Calls to `propose` that are still waiting return an error.

        The error is NoLeader if the core has not seen the call, so that it is safe to repeat, and else OutcomeUnknown.
        """
        self._closed = True
        if self._timer:
            self._timer.cancel()
        while self._calls:
            self._answer(effects.Respond(self._calls.popleft().call_id, NoLeader(ENDING)))
        for response in self._proposals.values():
            if not response.done():
                # The write may be in the log already, and other agents may commit it.
                response.set_result(OutcomeUnknown("this agent is shutting down; the write may still take effect"))

    async def hand_back(self, awaits_jobs: Callable[[], bool] = lambda: False) -> None:
        """Announce the shutdown, and wait until other machines have the runs that they can take from this agent.

        If the machine shuts down, first wait while `awaits_jobs`, and then also for the acknowledgement of the results.
        """
        if self._closed or len(self._agent.roster()) <= 1:
            return
        self.handle(Stopping())
        while self._agent.only_reports and awaits_jobs():  # noqa: ASYNC110 - only at shutdown
            await asyncio.sleep(JOBS_POLL_SECONDS)
        began = busy = self._loop.time()
        while self._loop.time() < min(busy + IN_FLIGHT_SECONDS, began + HAND_BACK_SECONDS):
            await asyncio.sleep(FINISH_POLL_SECONDS)
            if self._agent.is_handing_back(self._now()) or self._agent.has_last_results:
                busy = self._loop.time()

    async def finish(self) -> None:
        """Stop handling events, and wait until the job processes that are about to be spawned have started.

        The database already records them as starting, or will in a moment. Without this wait, the agent would
        report them as lost after its restart.
        """
        if self._closed:
            return
        self.close()

        def any_start() -> bool:
            return any(isinstance(effect, effects.StartProcess) for effect in self._held)

        self._finishing = True
        until = self._loop.time() + FINISH_SECONDS
        while self._loop.time() < until and any_start():  # noqa: ASYNC110 - brief, and only at shutdown
            await asyncio.sleep(FINISH_POLL_SECONDS)
        self._finishing = False

    def set_durable_callback(self, on_durable: DurableCallback) -> None:
        """Set the callback that receives the rows of each change to the replicated state, once they are on disk."""
        self._on_durable = on_durable

    def deliver_with(self, deliverer: Deliverer) -> None:
        """Set the function that sends notifications.

        Until this is called, every delivery fails and is retried later.
        """
        self._deliverer = deliverer

    # Incoming events

    def handle(self, event: Event) -> None:
        """Pass an event to the core, immediately or after the event in progress.

        Process events are batched until the next event loop iteration.
        """
        if self._closed:
            return
        if isinstance(event, ProcessEvent):
            if not self._changes:
                self._loop.call_soon(self._flush_process_events)
            self._changes.append(event)
            return
        self._inbox.append(event)
        if not self._handling:
            self._drain()

    def _flush_process_events(self) -> None:
        some = [self._changes.popleft() for _ in range(min(len(self._changes), EVENTS_PER_ITERATION))]
        if self._changes:
            self._loop.call_soon(self._flush_process_events)
        self.handle(ProcessesChanged(tuple(some)))

    def on_join_request(self, hello: Hello) -> GateMessage:
        """Respond to a join request immediately, and also pass it to the core as an event."""
        response = self._agent.answer(hello, self._now())
        self.handle(HelloHeard(hello))
        return response

    def can_vote(self, node_id: str) -> bool:
        """Whether a member is eligible to be a replica. Only such members' messages about the log are trusted."""
        return self._agent.can_vote(node_id)

    def on_persisted(self, n: int) -> None:
        """Handle the writer's report that all writes up to number `n` are durable."""
        self._durable = max(self._durable, n)
        shown = []
        while self._pending_writes and self._pending_writes[0][0] <= n:
            _, self.index_on_disk, rows = self._pending_writes.popleft()
            shown.append(rows)
        self.handle(Persisted(n))
        if self._finishing:
            self._start_last()
        if self._on_durable:
            for rows in shown:
                self._on_durable(rows)

    async def propose(self, command: Command | PauseLocally, key: str = "") -> object:
        """Submit a command to the replicated log, and return its outcome. An error is returned, not raised.

        Repeating an idempotency `key` within ten minutes returns the first outcome, even if the leader has changed.
        """
        if self._closed:
            return NoLeader(ENDING)
        call_id = secrets.token_hex(8)
        response: asyncio.Future[object] = self._loop.create_future()
        self._proposals[call_id] = response
        if not self._calls:
            self._loop.call_soon(self._flush_calls)
        self._calls.append(Proposed(call_id, command, key))
        return await response  # if the caller is cancelled, the write proceeds and `_answer` drops its outcome

    def _flush_calls(self) -> None:
        """Pass the waiting write requests to the core as one event, so that they share a disk write and an Append."""
        some = [self._calls.popleft() for _ in range(min(len(self._calls), CALLS_PER_ITERATION))]
        if self._calls:
            self._loop.call_soon(self._flush_calls)
        self.handle(ProposedBatch(tuple(some)))

    # Event processing

    def _drain(self) -> None:
        """Handle the events in the inbox, then update the timer."""
        if self._closed:
            return
        self._run_guarded(self._handle_all)
        if not self._setting:
            # Set the timer only once per event loop iteration: no timer can fire before the iteration ends.
            self._setting = True
            self._loop.call_soon(self._run_guarded, self._set_timer)

    def _handle_all(self) -> None:
        while self._inbox and not self._closed:
            event = self._inbox.popleft()
            self._perform(self._agent.handle(event, self._now()))
            if isinstance(event, Persisted):
                self._release()
            if not self._inbox:
                self._submit()
        if self._leader != (leader := self._agent.leader):
            self._leader = leader
            self._network.on_leader_changed(leader)

    def _run_guarded(self, work: Callable[[], None]) -> None:
        """Run `work`, queueing any events that arrive meanwhile. An exception stops the agent."""
        self._handling = True
        try:
            work()
        except Exception as error:  # noqa: BLE001 - after any error, memory and disk may be inconsistent
            self._fail(error)
        finally:
            self._handling = False

    def _fail(self, error: Exception) -> None:
        """Log an internal error and stop the agent. Nothing more is handled, written or sent."""
        log.error(INTERNAL_ERROR, exc_info=error)
        self.close()
        crash = explain_crash(error, self._agent)
        if crash.suspect:
            self.on_suspect(crash.suspect)
        self._on_halt(crash.message)

    def _set_timer(self) -> None:
        self._setting = False
        if self._timer:
            self._timer.cancel()
        if self._closed:
            return
        now = self._now()
        delay_us = max(0, self._agent.next_wakeup(now) - now.boot_us)
        self._timer = self._loop.call_later(delay_us / 1e6, self._wake)

    def _wake(self) -> None:
        self._timer = None
        self.handle(Woke())

    # Outgoing effects

    def _perform(self, wanted: list[Effect]) -> None:
        for effect in wanted:
            after = getattr(effect, "after", 0)
            if after > self._durable:
                self._held.append(effect)
            else:
                self._do(effect)

    def _release(self) -> None:
        """Perform the actions that were waiting for a database write that is now durable.

        They are queued in the order of their writes, so only the head of the queue needs checking.
        """
        while self._held and getattr(self._held[0], "after", 0) <= self._durable:
            self._do(self._held.popleft())

    def _start_last(self) -> None:
        while self._held and getattr(self._held[0], "after", 0) <= self._durable:
            if isinstance(effect := self._held.popleft(), effects.StartProcess | effects.CancelProcess):
                self._do(effect)

    def _do(self, effect: Effect) -> None:
        try:
            self._act(effect)
        except OSError:
            if not isinstance(effect, PROCESS_EFFECTS):
                raise
            log.exception("a system call for a job process failed", effect=type(effect).__name__)

    def _act(self, effect: Effect) -> None:  # noqa: C901, PLR0912, PLR0915 - one case per effect type
        match effect:
            case effects.Persist():
                if effect.applied_index:
                    self._pending_writes.append((effect.n, effect.applied_index, effect.rows))
                self._unsubmitted.append(effect)
            case effects.Send():
                self._send(effect)
            case effects.Respond():
                self._answer(effect)
            case effects.Publish():
                self._network.publish(effect.topic, effect.message)
            case effects.Connect():
                self._network.connect(effect)
            case effects.SendJoinRequest():
                self._network.request_join(effect)
            case effects.SendMagicPackets():
                self._network.send_magic_packets(effect)
            case effects.SendSnapshot():
                self._network.send_snapshot(effect)
            case effects.InstallSnapshot():
                self._install(effect)
            case effects.StartOver():
                self._on_start_over(effect.why)
            case effects.StartProcess():
                self._processes.launch(effect.launch)
            case effects.AdoptProcess():
                self._processes.adopt(
                    effect.execution_id, effect.pid, effect.process_start, effect.memory_bytes, effect.rebooted
                )
            case effects.CancelProcess():
                self._processes.cancel(effect.execution_id)
            case effects.SignalProcess():
                self._processes.signal(effect.execution_id, effect.force)
            case effects.ForgetProcess():
                self._processes.forget(effect.execution_id)
            case effects.Deliver():
                self._deliver(effect)
            case effects.RunWhenIdle():
                self.on_idle()
            case effects.ListContainers():
                self.list_containers(effect.node_id)
            case effects.Alarm():
                log.warning(effect.text, code=effect.code)
            case effects.ContainedError():
                _log_suspension(effect)
            case effects.LogLine():
                (log.warning if effect.is_warning else log.info)(effect.text, machine=effect.machine)
            case effects.LogExecution():
                _log_execution(effect)
            case effects.Halt():
                self._on_halt(effect.why)
            case _:
                assert self._etcd is not None, "only an agent on etcd makes requests to it"
                self._etcd.perform(effect)

    def _submit(self) -> None:
        for write in self._unsubmitted:
            self._writer.submit(write.n, write.rows)
        self._unsubmitted.clear()

    def _install(self, effect: effects.InstallSnapshot) -> None:
        self._submit()  # the earlier writes must reach the writer first
        self._pending_writes.append((effect.n, effect.index, ()))
        if not (self._etcd and self._etcd.install_snapshot(effect)):
            self._network.install_snapshot(effect)

    def _send(self, effect: effects.Send) -> None:
        if effect.to == self._node_id:
            self._inbox.append(MessageReceived(self._node_id, effect.message))
        else:
            self._network.send(effect.to, effect.message)

    def _deliver(self, effect: effects.Deliver) -> None:
        if self._deliverer is None:
            self._inbox.append(Delivered(effect.message.id, SendResult(NO_DELIVERER)))
        else:
            self._deliverer(effect.message, effect.receiver)

    def _answer(self, effect: effects.Respond) -> None:
        response = self._proposals.pop(effect.call_id, None)
        if response is not None and not response.done():
            response.set_result(effect.outcome)


def _log_suspension(effect: effects.ContainedError) -> None:
    """The traceback is logged only once, but each failed attempt gets a line."""
    cause = contain(effect.error, effect.job_name)
    log.warning("a job is suspended after an error", code="job_suspended", job=effect.job_name, error=cause)


def _log_execution(ended: effects.LogExecution) -> None:
    """A success is logged only at the level `debug`, so that frequent jobs do not wear out an SD card."""
    seconds = None if ended.duration_us is None else round(ended.duration_us / SECOND_US, 3)
    optional = {"exit_code": ended.exit_code, "signal": ended.signal, "duration_seconds": seconds}
    (log.debug if ended.status is Status.SUCCESS else log.info)(
        "run ended",
        job=ended.job,
        run=ended.run_id,
        attempt=ended.attempt,
        status=ended.status.value,
        **{key: value for key, value in optional.items() if value is not None},
    )
