"""One agent's core in virtual time, for the tests in this directory.

Only this module knows how the core is built. The tests give events and read records.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.core.effects import Effect
from meshcron.core.events import Event
from meshcron.core.settings import Settings
from meshcron.domain import commands, notices
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Ending, Execution, Instant, Job, Launch
from meshcron.domain.suspensions import Suspect
from meshcron.formats import rows
from meshcron.formats.ledger_messages import next_generation
from meshcron.formats.messages import Message
from meshcron.migrations.catalog import MigratingCatalog
from tests.fits import assert_fits
from tests.unit.core.disk import BOOT_US, CLUSTER, NODE, START_WALL_US, TOKEN, Disk, ending, second, shown

EVENTS_MAX = 50_000
"""More events than this at one instant mean that the core is in an endless loop."""

TURN_US = 20
"""The virtual time that a wake-up takes, so that a core that always wants to be woken at once cannot stop the clock."""


class Lab:
    """One agent in virtual time. By default, its disk writes at once, and processes run until the test ends them."""

    def __init__(self, *, slots: int = 64, tags: dict[str, str] | None = None, disk: Disk | None = None) -> None:
        self.disk = disk or Disk()
        self.slots = slots
        self.tags = tags or {"role": "web"}
        self.facts = {"meshcron.os": "linux"}
        self.boot_us = BOOT_US
        self.wall_shift_us = START_WALL_US - BOOT_US
        self.slept_us = 0
        self.incarnation = 0
        self.boot_start = 0
        """The number of the first start since the machine booted; 0 = every start follows a boot."""
        self.disk_answers = True
        self.loses: Callable[[Message], bool] = lambda message: False
        """Selects the messages that are dropped."""
        self.spawns = True
        """If False, a process is reported as started only when the test calls `spawned`."""
        self.notified: list[tuple[int, notices.Message]] = []
        """Every attempt to send a notification, with its second in the scenario."""
        self.receives: Callable[[notices.Message], notices.SendResult | str | None] = lambda message: ""
        """Returns a receiver's response to a message, or None if it never responds."""
        self.sent: list[Message] = []
        self.launches: dict[str, Launch] = {}
        self.signals: list[tuple[str, bool]] = []
        self.forgotten: list[str] = []
        self.asked: dict[str, commands.Command] = {}
        self.answers: dict[str, object] = {}
        self.logged: list[effects.LogExecution] = []
        self.alarms: list[str] = []
        self.contains_errors = False
        """If True, the agent suspends a job whose decisions raise an exception, as the daemon does."""
        self.expected_error = "injected"
        """A part of the only error that the agent may contain."""
        self.suspects: tuple[Suspect, ...] = ()
        self.contained: list[tuple[int, str]] = []
        """The second and the job of each contained error. One that no test has injected is raised."""
        self.running: set[str] = set()
        self.ended: dict[str, Ending] = {}
        self.agent: Agent
        self.wakes = 0
        self.last_call = ""
        self._pid = 100
        self._durable = 0
        self._unsynced: deque[effects.Persist] = deque()
        self._held: list[Effect] = []
        self._inbox: deque[Event] = deque()

    # time

    def now(self) -> Instant:
        return Instant(self.boot_us, self.boot_us + self.wall_shift_us, self.slept_us)

    def suspend(self, seconds: float) -> None:
        """Let time pass while the machine sleeps."""
        self.boot_us += int(seconds * SECOND_US)
        self.slept_us += int(seconds * SECOND_US)

    def advance(self, seconds: float) -> None:
        """Advance the time, and wake the agent at each time that it has requested."""
        until = self.boot_us + int(seconds * SECOND_US)
        while (wake := max(self.boot_us, self.agent.next_wakeup(self.now()))) < until:
            self.boot_us = min(until, wake + TURN_US)
            self.wakes += 1
            self.give(events.Woke())
        self.boot_us = until

    def advance_to(self, n: float) -> None:
        """Advance the time to second `n` of the scenario, by the machine's wall clock."""
        self.advance((second(n) - self.now().wall_us) / SECOND_US)

    # the agent

    def start(self, *, recovering: bool = False, generation: int = 0) -> Lab:
        """Start the agent. It soon becomes the leader if its disk completes writes. `recovering` means that its data
        directory was salvaged, and `generation` is the one that an earlier start chose after the salvage."""
        self.incarnation += 1
        if recovering and not generation:
            generation = next_generation(self.disk.load().mark.generation, NODE)
        settings = Settings(
            node_id=NODE,
            name="one",
            incarnation=self.incarnation,
            boot_start=self.boot_start,
            tags=self.tags,
            facts=self.facts,
            slots=self.slots,
            horizon_us=3 * SECOND_US,
            cluster=CLUSTER,
            tokens=(TOKEN,),
            generation=generation,
            contains_errors=self.contains_errors,
            suspects=self.suspects,
        )
        self._durable = 0
        self._unsynced.clear()
        self._held.clear()
        self._inbox.clear()
        self.agent = Agent(settings, self.disk.load(), MigratingCatalog)
        self.agent.runner.early.lead_us = 0  # tests/simulation has processes that wait at a start barrier
        self._perform(self.agent.start(self.now()))
        self._drain()
        return self

    def crash(self, seconds_down: float = 0) -> Lab:
        """Crash and restart the agent. What was not durable is lost; processes keep running."""
        self.boot_us += int(seconds_down * SECOND_US)
        return self.start()

    def give(self, event: Event) -> None:
        """Handle an event and all events that follow from it immediately."""
        self._inbox.append(event)
        self._drain()

    def hear(self, message: Message) -> None:
        """Deliver a message from the agent to itself, as between its leader and its runner."""
        self.give(events.MessageReceived(NODE, message))

    def sync(self, most: int = EVENTS_MAX) -> None:
        """Let the slow disk finish its pending Persists, at most `most` of them."""
        self._write(most)
        self._drain()

    def write_unacknowledged(self) -> None:
        """Let the slow disk finish its pending Persists without notifying the agent."""
        while self._unsynced:
            self.disk.write(self._unsynced.popleft().rows)

    def _write(self, most: int = EVENTS_MAX) -> None:
        while self._unsynced and most:
            most -= 1
            done = self._unsynced.popleft()
            self.disk.write(done.rows)
            self._inbox.append(events.Persisted(done.n))

    @property
    def unsynced_rows(self) -> list[rows.Row]:
        """The rows that are not durable yet."""
        return [row for persist in self._unsynced for row in persist.rows]

    def _drain(self) -> None:
        for _ in range(EVENTS_MAX):
            if not self._inbox:
                return
            event = self._inbox.popleft()
            wanted = self.agent.handle(event, self.now())
            self.agent.check()
            self._perform(wanted)
            if isinstance(event, events.Persisted):
                self._durable = max(self._durable, event.n)
                ready = [effect for effect in self._held if getattr(effect, "after", 0) <= self._durable]
                self._held = [effect for effect in self._held if getattr(effect, "after", 0) > self._durable]
                self._perform(ready)
        raise AssertionError("the core gives itself work without end")

    def _perform(self, wanted: list[Effect]) -> None:
        for effect in wanted:
            if getattr(effect, "after", 0) > self._durable:
                self._held.append(effect)
            else:
                self._do(effect)

    def _do(self, effect: Effect) -> None:  # noqa: C901, PLR0912 - one case per kind of effect
        match effect:
            case effects.Persist():
                self._unsynced.append(effect)
                if self.disk_answers:
                    self._write()
            case effects.Send(to=to) if to == NODE:
                assert_fits(effect.message)
                self.sent.append(effect.message)
                if not self.loses(effect.message):
                    self._inbox.append(events.MessageReceived(NODE, effect.message))
            case effects.Send() | effects.Publish() | effects.Connect():
                pass  # there are no other agents
            case effects.Respond():
                self.answers[effect.call_id] = effect.outcome
            case effects.StartProcess():
                self._spawn(effect.launch)
            case effects.AdoptProcess():
                self._adopt(effect.execution_id)
            case effects.SignalProcess():
                self.signals.append((effect.execution_id, effect.force))
            case effects.ForgetProcess() | effects.CancelProcess():
                self.forgotten.append(effect.execution_id)
            case effects.Deliver():
                self.notified.append(((self.now().wall_us - START_WALL_US) // SECOND_US, effect.message))
                if (reply := self.receives(effect.message)) is not None:
                    result = notices.SendResult(reply) if isinstance(reply, str) else reply
                    self._inbox.append(events.Delivered(effect.message.id, result))
            case effects.Alarm():
                self.alarms.append(effect.code)
            case effects.ContainedError():
                if self.expected_error not in str(effect.error):
                    raise effect.error
                self.contained.append(((self.now().wall_us - START_WALL_US) // SECOND_US, effect.job_name))
            case effects.LogExecution():
                self.logged.append(effect)
            case effects.LogLine():
                pass
            case _:
                raise AssertionError(f"an agent alone asks for {effect}")

    # processes

    def _spawn(self, launch: Launch) -> None:
        assert launch.execution_id not in self.launches, "P1: started twice"
        assert launch.execution_id in self.disk.tables["seen"], "started, and not written down before"
        self.launches[launch.execution_id] = launch
        self.running.add(launch.execution_id)
        if self.spawns:
            self.spawned(launch.execution_id)

    def spawned(self, execution_id: str) -> None:
        """Report that the process has started."""
        self._pid += 1
        ticks = self.boot_us * 100 // SECOND_US
        self._inbox.append(events.ProcessStarted(execution_id, self._pid, ticks, self.now().wall_us))

    def _adopt(self, execution_id: str) -> None:
        if execution_id in self.running:
            self.spawned(execution_id)
        elif execution_id in self.ended:
            self._inbox.append(events.ProcessEnded(execution_id, self.ended[execution_id], self.now().wall_us))
        else:
            self._inbox.append(events.ProcessLost(execution_id, "no trace of it"))

    def end(self, execution_id: str, code: int | None = 0, *, signal: int | None = None, unseen: bool = False) -> None:
        """End a process. With `unseen` the agent gets no event, as if it were down."""
        self.running.remove(execution_id)
        self.ended[execution_id] = ending(code, signal=signal, finished_wall_us=self.now().wall_us)
        if not unseen:
            self.give(events.ProcessEnded(execution_id, self.ended[execution_id]))

    def end_all(self, code: int = 0) -> None:
        for execution_id in sorted(self.running):
            self.end(execution_id, code)

    # user requests

    def ask(self, command: commands.Command, key: str = "") -> Any:
        """Propose a command and return its outcome, or None if it has none yet. `last_call` is the call's id."""
        self.last_call = f"call-{len(self.asked)}"
        self.asked[self.last_call] = command
        self.give(events.Proposed(self.last_call, command, key))
        return self.answers.get(self.last_call)

    def put(self, name: str = "job", schedule: str = "* * * * * *", **fields: Any) -> commands.JobResponse:
        """Create or replace a job."""
        response = self.ask(commands.PutJob(Job(**{"command": "true", **fields, "name": name, "schedule": schedule})))
        assert isinstance(response, commands.JobResponse), response
        return response

    def run(self, name: str = "job", **how: Any) -> str:
        """Run a job now, and return the run's id."""
        response = self.ask(commands.RunJob(name, **how))
        assert isinstance(response, commands.JobResponse), response
        return response.run_id

    # results

    def view(self, name: str = "job") -> commands.JobView:
        view = self.agent.state.job_view(name)
        assert view is not None
        return view

    def executions(self, name: str = "job") -> list[Execution]:
        """The executions of a job on the disk, oldest first."""
        uid = self.view(name).uid
        return [one for one in self.disk.executions() if one.uid == uid]

    def records(self, name: str = "job") -> list[tuple[int, str, str]]:
        """(second of the tick, status, reason) of each execution, oldest first."""
        return [shown(one) for one in self.executions(name)]

    def only(self, name: str = "job") -> Execution:
        """Return the only execution of a job."""
        (one,) = self.executions(name)
        return one
