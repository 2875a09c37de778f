"""An agent whose clocks a test moves forward: `python -m tests.shared_clock up ...`, with the short timers.

All agents of a test add the offset in one file to their wall, boot and monotonic clocks. So a jump is neither a clock
step nor a suspend. An agent holds a shared lock on that file, except while its event loop waits, and the test writes
with an exclusive lock. So the clocks of all agents jump at the same instant, between two events.

Nothing happens during a jump, so a test jumps only to the next event, and only while no order or notification is under
way. After a jump, a follower knows no leader until its next message from it, and the lease of a leader with other
voters has expired. Job processes keep the real clocks. If an agent restarts and adopts a process, the timeout of that
process leaves out the earlier jumps.
"""

from __future__ import annotations

import fcntl
import json
import os
import selectors
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from meshcron.core.events import ProcessStarted
from meshcron.core.leader.scheduling.overdue import OverdueWatch
from meshcron.core.members.ring import Ring
from meshcron.core.runner.runner import Runner
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.messages import Heartbeat
from meshcron.runtime.processes import spawner
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.sender import submit
from tests import short_timers
from tests.short_timers import override

MODULE = "tests.shared_clock"

VARIABLE = "SHARED_CLOCK"
"""The environment variable that names the file."""

POLL_SECONDS = 0.05
"""An idle agent notices a jump within this time."""

STALE_US = 2 * SECOND_US
"""A heartbeat of this age was sent before a jump."""

FILE_BYTES_MAX = 4096


class SharedClock:
    """The test's side: reads and moves the clocks, and suspends machines."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self._offset_ns = 0
        self._slept_ns: dict[str, int] = {}
        self._asleep_since_ns: dict[str, int] = {}
        self._powered_off: list[str] = []
        file.touch()
        with self._between_events():
            pass

    def now(self) -> float:
        """The wall clock of all machines, in seconds since the Unix epoch."""
        return (time.time_ns() + self._offset_ns) / 1e9

    def jump_to(self, wall_seconds: float) -> None:
        """Let time pass until then, unless it has passed already."""
        with self._between_events():
            self._offset_ns += 1000 * max(0, round((wall_seconds - self.now()) * 1e6))

    def is_asleep(self, name: str) -> bool:
        return name in self._asleep_since_ns

    def suspend(self, name: str, pid: int) -> None:
        """Stop the agent of a machine, which must be a child process. Its monotonic clock stops too."""
        with self._between_events():
            os.kill(pid, signal.SIGSTOP)
            os.waitid(os.P_PID, pid, os.WSTOPPED)
            self._asleep_since_ns[name] = time.monotonic_ns() + self._offset_ns

    def resume(self, name: str, pid: int) -> None:
        with self._between_events():
            slept_ns = time.monotonic_ns() + self._offset_ns - self._asleep_since_ns.pop(name)
            self._slept_ns[name] = self._slept_ns.get(name, 0) + slept_ns
            os.kill(pid, signal.SIGCONT)

    def set_powered_off(self, names: Iterable[str]) -> None:
        """Name all machines that are off. The other agents find that these were silent during a jump."""
        with self._between_events():
            self._powered_off = list(names)

    @contextmanager
    def _between_events(self) -> Iterator[None]:
        """Hold all agents, and publish the clocks at the end of the block."""
        with self.file.open("r+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield
            json.dump([self._offset_ns, self._slept_ns, [*self._asleep_since_ns, *self._powered_off]], file)
            file.truncate()


def sent_later(beat: Heartbeat, later_us: int) -> Heartbeat:
    """A follower's heartbeat from before a jump, as the follower would have sent it after the jump."""
    if later_us < STALE_US or beat.leader == beat.profile.node_id:
        return beat
    return replace(beat, wall_us=beat.wall_us + later_us, awake_us=beat.awake_us + later_us)


class AgentClocks:
    """The agent's side."""

    def __init__(self, file: str, name: str) -> None:
        self._fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
        self._name = name
        self.offset_ns = self.slept_ns = 0
        self.asleep: list[str] = []
        self._lock()

    def _lock(self) -> None:
        fcntl.flock(self._fd, fcntl.LOCK_SH)
        self.offset_ns, slept_ns, self.asleep = json.loads(os.pread(self._fd, FILE_BYTES_MAX, 0))
        self.slept_ns = slept_ns.get(self._name, 0)

    def install(self) -> None:
        self._shift_clocks()
        self._jump_between_events()
        self._convert_for_the_kernel()
        self._hide_the_stall()

    def _shift_clocks(self) -> None:
        read_ns = time.clock_gettime_ns

        def clock_ns(clock: int) -> int:
            assert clock in {time.CLOCK_REALTIME, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC}
            return read_ns(clock) + self.offset_ns - (self.slept_ns if clock == time.CLOCK_MONOTONIC else 0)

        override(time, "clock_gettime_ns", clock_ns)
        override(time, "clock_gettime", lambda clock: clock_ns(clock) / 1e9)
        for name, clock in (("time", time.CLOCK_REALTIME), ("monotonic", time.CLOCK_MONOTONIC)):
            override(time, f"{name}_ns", lambda clock=clock: clock_ns(clock))
            override(time, name, lambda clock=clock: clock_ns(clock) / 1e9)

    def _jump_between_events(self) -> None:
        select = selectors.DefaultSelector.select

        def select_unlocked(selector: Any, timeout: float | None = None) -> Any:
            if threading.current_thread() is not threading.main_thread():
                return select(selector, timeout)
            fcntl.flock(self._fd, fcntl.LOCK_UN)
            try:
                return select(selector, POLL_SECONDS if timeout is None else min(timeout, POLL_SECONDS))
            finally:
                self._lock()

        override(selectors.DefaultSelector, "select", select_unlocked)

    def _convert_for_the_kernel(self) -> None:
        """The timer of a start barrier and the start time of a process are on the kernel's boot clock."""
        timer, start_ticks = syscalls.microsecond_timer, spawner._start_ticks
        override(syscalls, "microsecond_timer", lambda boot_us: timer(boot_us - self.offset_ns // 1000))
        override(spawner, "_start_ticks", lambda pid, *ns: start_ticks(pid, *(one - self.offset_ns for one in ns)))
        override(
            submit,
            "_boot_ticks",
            lambda: (time.clock_gettime_ns(time.CLOCK_BOOTTIME) - self.offset_ns) // spawner.TICK_NS,
        )

        def start_shifted_timeout(runner: Runner, seen: Any, order: Any, event: ProcessStarted, now: Instant) -> None:
            """Only the timeout gets the agent's time. The stored start identifies the process, and must match /proc."""
            shifted = replace(event, process_start=event.process_start + self.offset_ns // spawner.TICK_NS)
            start_timeout(runner, seen, order, shifted, now)

        start_timeout = Runner._start_timeout
        override(Runner, "_start_timeout", start_shifted_timeout)

    def _hide_the_stall(self) -> None:
        """An agent that has handled no event for long concludes that it was frozen, and gives the others more time.
        Instead, it must find that it has worked all the time, and that only the sleeping machines were silent."""

        def hear_the_others(ring: Ring, jump_us: int) -> None:
            ring._woke_boot_us += jump_us
            for heard in ring._heard.values():
                if heard.beat.profile.name not in self.asleep:
                    heard.beat, heard.last_boot_us = sent_later(heard.beat, jump_us), heard.last_boot_us + jump_us

        def keep_checking(watch: OverdueWatch, jump_us: int) -> None:
            checked: Instant = watch._checked
            watch._checked = replace(checked, boot_us=checked.boot_us + jump_us)

        def hear_after_jump(ring: Ring, beat: Heartbeat, now_boot_us: int) -> bool:
            return hear(ring, sent_later(beat, time.time_ns() // 1000 - beat.wall_us), now_boot_us)

        hear = Ring.on_heartbeat
        override(Ring, "on_heartbeat", hear_after_jump)
        self._after_each_jump(Ring, "discount_own_pause", hear_the_others)
        self._after_each_jump(OverdueWatch, "notice_absence", keep_checking)

    def _after_each_jump(self, kind: type, method: str, adjust: Callable[[Any, int], None]) -> None:
        """Call `adjust` with the length of a jump, before the first call of a method that follows it."""
        original = getattr(kind, method)

        def adjusted(instance: Any, *args: object) -> None:
            offset_ns, slept_ns = getattr(instance, "clocks_seen", (self.offset_ns, self.slept_ns))
            if self.offset_ns != offset_ns and self.slept_ns == slept_ns:  # after a suspend, it really was frozen
                adjust(instance, (self.offset_ns - offset_ns) // 1000)
            instance.clocks_seen = self.offset_ns, self.slept_ns
            original(instance, *args)

        override(kind, method, adjusted)


if __name__ == "__main__":
    AgentClocks(os.environ[VARIABLE], sys.argv[sys.argv.index("--name") + 1]).install()
    short_timers.main()
