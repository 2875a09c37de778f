"""The threads in which trampolines are started: each start waits for the kernel, and the agent's loop must not."""

from __future__ import annotations

import os
import time
from asyncio import AbstractEventLoop
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from queue import SimpleQueue
from threading import Thread

from meshcron.core.events import Event, ProcessLost, ProcessNotStarted
from meshcron.errors import InvalidRequest
from meshcron.model import Launch
from meshcron.runtime.processes.agent_limits import be_as_jobs
from meshcron.runtime.processes.folder import Folders
from meshcron.runtime.processes.launch import Plan, Planner, why_not
from meshcron.runtime.processes.output import OutputFile
from meshcron.runtime.processes.record import Process
from meshcron.runtime.processes.secrets import remove_files, write_files
from meshcron.runtime.processes.spawn import spawn
from meshcron.runtime.processes.table import process_stat

THREADS = 4
"""Starts at once. Each is a wait, for as long as the machine has others to run: 0.3 ms to several; together they take
no more of a processor than one after the other."""

_TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
"""The unit of a process's start time (proc(5), field 22)."""


@dataclass(frozen=True, slots=True)
class Spawned:
    """A trampoline that has been exec'ed."""

    pid: int
    start: int
    """In clock ticks since boot, as /proc shows it; where that could not be asked a little less, never 0: its timeout
    would have passed before it began."""
    pidfd: int
    """-1: no descriptor was left for it. Whoever gets this closes it."""
    wall_us: int
    """When it had been started."""


Outcome = Spawned | OSError


@dataclass(frozen=True, slots=True)
class _Wanted:
    execution_id: str
    plan: Plan
    folder: str


class Spawner:
    """Starts trampolines beside the loop; `done(execution_id, outcome)` is told in the loop's thread how each went."""

    def __init__(self, done: Callable[[str, Outcome], None], wall_clock_us: Callable[[], int]) -> None:
        self._done = done
        self._wall_clock_us = wall_clock_us
        self._wanted: SimpleQueue[_Wanted | None] = SimpleQueue()
        self._outcomes: deque[tuple[str, Outcome]] = deque()
        self._threads: list[Thread] = []
        self._coming = False
        self._loop: AbstractEventLoop

    def start(self, loop: AbstractEventLoop) -> None:
        """Learn the loop. An agent that runs nothing gets no threads."""
        self._loop = loop

    def spawn(self, execution_id: str, plan: Plan, folder: str) -> None:
        """Start the trampoline of `plan` soon; those of several calls begin in their order."""
        if not self._threads:
            self._threads = [Thread(target=self._run, name=f"spawner-{n}", daemon=True) for n in range(THREADS)]
            for thread in self._threads:
                thread.start()
        self._wanted.put(_Wanted(execution_id, plan, folder))

    def close(self) -> None:
        """Wait for what was asked for, a few milliseconds; `done` hears of it before this returns, of nothing later."""
        for _ in self._threads:
            self._wanted.put(None)
        for thread in self._threads:
            thread.join()
        self._threads.clear()
        self._deliver()

    def _run(self) -> None:
        be_as_jobs()
        while (wanted := self._wanted.get()) is not None:
            self._outcomes.append((wanted.execution_id, self._start(wanted)))
            if not self._coming:
                self._coming = True
                with suppress(RuntimeError):  # the loop is closed; so is this, or about to be
                    self._loop.call_soon_threadsafe(self._deliver)

    def _start(self, wanted: _Wanted) -> Outcome:
        before_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        try:
            pid = spawn(wanted.plan, wanted.folder)
        except OSError as error:
            return error
        after_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        wall_us, start, pidfd = self._wall_clock_us(), _start_ticks(pid, before_ns, after_ns), -1
        with suppress(OSError):  # no descriptor left: it runs all the same, and the watch will see its end
            pidfd = os.pidfd_open(pid)
        return Spawned(pid, start, pidfd, wall_us)

    def _deliver(self) -> None:
        # Lowered first: what is put in from now on is either found here or brings another call.
        self._coming = False
        while self._outcomes:
            self._done(*self._outcomes.popleft())


def _start_ticks(pid: int, before_ns: int, after_ns: int) -> int:
    """The start time of a process that was forked between two readings of CLOCK_BOOTTIME: the kernel cuts the same
    clock to ticks. Where both lie in one tick there is no need to ask /proc, which takes as long as the fork, and where
    /proc cannot be read, for want of a descriptor, the first has to do."""
    start = before_ns // _TICK_NS
    if start == after_ns // _TICK_NS:
        return start
    stat = process_stat(pid)
    return stat.start if stat else start


UNDER_WAY_MAX = 32
"""Starts handed to the spawner's threads, enough to last them through a long turn of the loop. What is not handed over
yet can be withdrawn as if it had never been asked for."""

TURN_SECONDS = 0.003
"""No further start is prepared in a turn of the loop that took this long already; each takes some 0.1 ms."""


@dataclass(slots=True)
class _UnderWay:
    """A start that the kernel has not answered yet."""

    plan: Plan
    output: OutputFile
    number: int
    """Starts are counted in the order in which they were handed over."""
    stop: bool | None = None
    """A signal that came too early for a pid: forced or not."""


Started = Callable[[Process, int, bool | None], None]
"""Takes over a child that was started, when that was (wall clock), and the stop that waits for it, forced or not."""


class Starts:
    """Starts the processes of launches, each execution id at most once, in the order of the launches.

    `started` gets each process, `emit` hears of each launch that led to none; both come from the loop.
    """

    def __init__(
        self,
        folders: Folders,
        open_output: Callable[[str], OutputFile],
        started: Started,
        emit: Callable[[Event], None],
        wall_clock_us: Callable[[], int],
    ) -> None:
        self._folders = folders
        self._open_output = open_output
        self._started = started
        self._emit = emit
        self._spawner = Spawner(self._spawned, wall_clock_us)
        self._queue: OrderedDict[str, Launch] = OrderedDict()
        self._under_way: OrderedDict[str, _UnderWay] = OrderedDict()
        self._count = 0
        self._stranger = 0, 0
        self._coming = False
        self._closed = False
        self._loop: AbstractEventLoop
        self._planner: Planner

    def __contains__(self, execution_id: str) -> bool:
        return execution_id in self._queue or execution_id in self._under_way

    def start(self, loop: AbstractEventLoop, planner: Planner) -> None:
        """Learn where and as what the processes are to run."""
        self._loop, self._planner = loop, planner
        self._spawner.start(loop)

    def close(self) -> None:
        """Start what was asked for, wait for it and let it go: it runs on, and nobody is told."""
        self._closed = True
        while self._queue:
            self._start(self._queue.popitem(last=False)[1])
        self._spawner.close()

    def launch(self, launch: Launch) -> None:
        """Start it from one of the next turns of the loop."""
        self._queue[launch.execution_id] = launch
        self._start_soon()

    def stop(self, execution_id: str, *, force: bool) -> None:
        """One that still waits is not started any more; one under way is handed over to be stopped at once."""
        if self._queue.pop(execution_id, None):
            self._emit(ProcessNotStarted(execution_id, "stopped before it was started"))
        elif asked := self._under_way.get(execution_id):
            asked.stop = force or bool(asked.stop)

    def may_have_made(self, pid: int) -> bool:
        """Whether a child that has ended, and that nobody knows, may be one whose start is not reported yet.

        It may be until every start that was under way when it was first asked for has been.
        """
        if self._stranger[0] != pid:
            self._stranger = pid, self._count
        oldest = next(iter(self._under_way.values()), None)
        if oldest is not None and oldest.number <= self._stranger[1]:
            return True
        self._stranger = 0, 0
        return False

    def _start_soon(self) -> None:
        if self._queue and not self._coming and len(self._under_way) < UNDER_WAY_MAX:
            self._coming = True
            self._loop.call_soon(self._start_some)

    def _start_some(self) -> None:
        self._coming = False
        until = self._loop.time() + TURN_SECONDS
        while self._queue and len(self._under_way) < UNDER_WAY_MAX and self._loop.time() < until:
            self._start(self._queue.popitem(last=False)[1])
        self._start_soon()

    def _start(self, launch: Launch) -> None:
        execution_id = launch.execution_id
        try:
            folder = self._folders.path(execution_id)
            plan = self._planner.plan(launch, folder)
            self._folders.take(execution_id, plan.uid)
        except FileExistsError:
            self._emit(ProcessLost(execution_id, "it was started before, and is not started twice"))
            return
        except (InvalidRequest, ValueError, OSError) as error:
            self._emit(ProcessNotStarted(execution_id, why_not(error)))
            return
        try:
            write_files(execution_id, plan.secrets.files, plan.uid, plan.gid)
            output = self._output(plan, folder)
        except OSError as error:
            self._failed(execution_id, error)
            return
        self._count += 1
        self._under_way[execution_id] = _UnderWay(plan, output, self._count)
        self._spawner.spawn(execution_id, plan, folder)

    def _output(self, plan: Plan, folder: str) -> OutputFile:
        output = self._open_output(folder)
        if output.total_bytes:  # a spare one that somebody has written into since: it is no output of this execution
            output.close()
            os.unlink(f"{folder}/output")  # noqa: PTH108 - as all paths of a launch
            output = self._open_output(folder)
        try:
            if plan.gid is not None:
                output.give_to(plan.uid, plan.gid)
        except OSError:
            output.close()
            raise
        return output

    def _failed(self, execution_id: str, error: OSError) -> None:
        remove_files(execution_id)
        self._folders.retire(execution_id, empty=True, owner=None)
        self._emit(ProcessNotStarted(execution_id, why_not(error)))

    def _spawned(self, execution_id: str, outcome: Outcome) -> None:
        asked = self._under_way.pop(execution_id)
        if self._closed:
            _let_go(asked, outcome)
            return
        if isinstance(outcome, OSError):
            asked.output.close()
            self._failed(execution_id, outcome)
        else:
            process = Process(execution_id, outcome.pid, outcome.start, outcome.pidfd, asked.output, child=True)
            process.uid, process.mark = asked.plan.uid, asked.plan.mark
            process.memory_bytes = asked.plan.memory_bytes
            self._stranger = 0, 0  # it may have been this one, and its number may be another's later
            self._started(process, outcome.wall_us, asked.stop)
        self._start_soon()


def _let_go(asked: _UnderWay, outcome: Outcome) -> None:
    asked.output.close()
    if isinstance(outcome, Spawned) and outcome.pidfd >= 0:
        os.close(outcome.pidfd)
