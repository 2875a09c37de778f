"""The home of docs/home.md in scaled time: its machines, what their commands do, and what its owner can observe.

A day lasts 12 minutes. The product's long timeouts are scaled alike, but none is made shorter than the protocol needs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.domain import commands
from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.event_types import DEFAULT_EVENTS, MACHINE_EVENTS
from meshcron.domain.model import HOST_TAG, Job
from meshcron.domain.notices import OVERDUE, SOMETIMES_OFFLINE, NotifyRule, Receiver, SendResult
from meshcron.formats.wake import MAC_TAG
from tests.simulation.cluster import SHORT, Cluster
from tests.simulation.cluster_seeds import LONG_TIMES_US
from tests.simulation.conditions import Conditions
from tests.simulation.health_home import status_of
from tests.simulation.host import BOOT_US
from tests.simulation.performer import DELIVERY_US
from tests.simulation.scenes import add_receiver, ask, led, voters_are

SCALE = 120
HOUR_S = 3600 // SCALE
DAY_S = 24 * HOUR_S

SHORTEST_US = 2 * SECOND_US
"""No timeout is scaled below this, because heartbeats and the leader's checks keep their real pace."""

TIMES_US = {
    **{name: max(time_us // SCALE, SHORTEST_US) for name, time_us in LONG_TIMES_US.items()},
    "meshcron.core.leader.pruning.DAY_US": DAY_US // SCALE,
    "meshcron.core.catalog.health.outcomes.RECENT_US": 8 * DAY_US // SCALE,
    "meshcron.core.leader.losses.REBOOT_TIMEOUT_US": HOUR_US // SCALE,
    "meshcron.core.runner.reboots.REBOOT_TIMEOUT_US": HOUR_US // SCALE,
    "meshcron.core.leader.placement.intents.START_WINDOW_US": 6 * SECOND_US,
    "meshcron.core.leader.machine_watch.GRACE_US": 6 * SECOND_US,
    "meshcron.core.leader.wake.demands.AHEAD_US": 8 * SECOND_US,
    "meshcron.core.leader.wake.demands.AROUND_SLEEP_US": 4 * SECOND_US,
    "meshcron.core.leader.wake.waker.OFFLINE_US": 8 * SECOND_US,
    "meshcron.core.leader.wake.woken.POWER_ON_US": 6 * SECOND_US,
    "meshcron.core.leader.wake.waker.REPEAT_MIN_US": 2 * SECOND_US,
    "meshcron.core.leader.wake.waker.REPEAT_MAX_US": 7 * SECOND_US,
}

TIMING = replace(SHORT, beat_us=SHORT.pause_us)
"""Heartbeats are most of what there is to simulate, so the leader sends them as rarely as the other machines."""

IDLE_AFTER_S = 5
BOOT_S = 2

WORK_S = {"backup": 20, "laptop-backup": 20, "sync": 2, "update": 5}
"""How long each command works: a backup for 40 minutes."""

CONNECTION_TIMEOUT_S = 15 * MINUTE_US // SCALE // SECOND_US
"""How long a backup survives without the NAS, in waking time. Linux retransmits for about 15 minutes."""


@contextmanager
def scaled_times() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name, time_us in TIMES_US.items():
            patch.setattr(name, time_us)
        yield


def _job(name, schedule, tags, **more):
    more.setdefault("start_deadline_us", HOUR_US // SCALE)
    return Job(name=name, schedule=schedule, command=name, tags=tags, **more)


TO_NAS = {"needs": ("nas",), "wake": True}
JOBS = (
    # Daily at 03:00 and at 12:00.
    _job("backup", "30 1-59/12 * * * *", {HOST_TAG: "server"}, notify=NotifyRule(to=("phone", "check")), **TO_NAS),
    _job(
        "laptop-backup",
        "0 6-59/12 * * * *",
        {HOST_TAG: "laptop"},
        start_deadline_us=DAY_US // SCALE,
        overdue_after_us=7 * DAY_US // SCALE,
        **TO_NAS,
    ),
    # Hourly at half past, on any one machine.
    _job("sync", "15,45 * * * * *", {"os": "linux:1"}, concurrency="forbid"),
    # At 05:00 on days 10 and 40.
    _job("update", "30 2 4-23/6 * * *", {HOST_TAG: "nas"}, wake=True, reboots=True),
)


@dataclass
class Process:
    """A command that really ran. Times are in seconds since the beginning of day 0."""

    job: str
    machine: str
    start: float
    hangs: bool
    end: float = 0
    result: str = ""
    """`success`, `failure` or `killed`; "" = it is running."""
    worked_s: int = 0
    stalled_s: int = 0


class _Commands(Conditions):
    """Lets the home decide when and how each process ends."""

    def __init__(self, home):
        super().__init__(home.world, home.world.random)
        self.started, self.ended = home.started, home.ended


class GuideHome:
    """A server, a NAS that jobs wake, and a laptop. A backup works only while the NAS is on and has room."""

    def __init__(self, seed):
        world = self.world = Cluster(seed, TIMING)
        world.conditions, world.tap = _Commands(self), self._see
        self.server, self.nas, self.laptop = map(self._add, ("server", "nas", "laptop"))
        self.nas.idle_after_us = IDLE_AFTER_S * SECOND_US
        self.is_disk_full = self.is_phone_down = False
        self.will_hang = set()
        """The jobs whose next run hangs."""
        self.processes = []
        self.messages = []
        """The day, receiver, job and event of each notice that has arrived."""
        self.is_nas_woken = False
        """Whether the NAS is on because of a magic packet."""
        self.nas_unused_s = 0
        """For how long the NAS has been on without a process that uses it."""
        self.interrupted = []
        """The processes that were using the NAS when its `when_idle` ran."""
        self._jobs, self._running = {}, {}
        for host in world.hosts:
            host.start()
            voters_are(world, 1)
        world.run_for(13 * HOUR_S - self.now)
        add_receiver(world, "phone", Receiver(kind="webhook", to="http://phone/", on=DEFAULT_EVENTS + MACHINE_EVENTS))
        add_receiver(world, "check", Receiver(kind="ping", to="http://check/", every_job=False))
        for job in JOBS:
            assert isinstance(response := ask(world, commands.PutJob(job)), commands.JobResponse), response

    def _add(self, name):
        host = self.world.add({"os": "linux"})
        host.name, host.down_after_us, host.boot_start = name, 8 * SECOND_US, 1
        host.facts = {HOST_TAG: name, MAC_TAG: f"02:00:00:00:00:{host.number:02x}@192.0.2.0/24"}
        host.facts |= {} if name == "server" else {SOMETIMES_OFFLINE: "true"}
        return host

    @property
    def now(self):
        return (self.world.now_us - BOOT_US) / SECOND_US

    @property
    def day(self):
        return int(self.now // DAY_S)

    def status(self, name):
        leader = led(self.world)
        return status_of(leader)(leader.agent.state.named(name))

    def ran(self, job):
        return [one for one in self.processes if one.job == job]

    # Machines

    @staticmethod
    def is_on(host):
        return host.is_up and not host.is_asleep

    def switch_on(self, host):
        if host.is_asleep:
            host.resume()
        elif not host.is_up:
            host.booted_boot_us = host.now().boot_us
            self.world.later(BOOT_S * SECOND_US, host.start)

    def reboot(self, host):
        host.shut_down()
        self.world.later(3 * SECOND_US, lambda: self.switch_on(host))

    def kill(self, job):
        [run_id] = {one.run_id for one in led(self.world).agent.state.open.values() if self._jobs[one.id] == job}
        [process] = (one for one in self.ran(job) if not one.result)
        process.result = "killed"
        ask(self.world, commands.StopRun(run_id))

    # Effects

    def _see(self, host, effect):
        match effect:
            case effects.StartProcess():
                self._jobs[effect.launch.execution_id] = effect.launch.env["MESHCRON_JOB"]
                return False
            case effects.SendMagicPackets():
                if effect.request.name == "nas" and self.nas.is_asleep:  # Wi-Fi does not wake the laptop
                    self.is_nas_woken = True
                    self.world.later(SECOND_US, self.nas.resume)
            case effects.RunWhenIdle():
                self.interrupted += self._using_nas()
                self.is_nas_woken = False
                self.world.later(1000, host.suspend)
            case effects.Deliver():
                self._deliver(host, effect.message)
            case _:
                return False
        return True

    def _deliver(self, sender, message):
        is_down = message.receiver == "phone" and self.is_phone_down
        for one in () if is_down else message.notices:
            event = OVERDUE if one.status == OVERDUE else one.event
            self.messages.append((self.day, message.receiver, one.job or one.agent, event))
        result = SendResult(error="connection refused" if is_down else "")
        sender.later(DELIVERY_US, lambda: sender.give(events.Delivered(message.id, result)))

    # Processes

    def started(self, host, execution_id):
        job = self._jobs[execution_id]
        self._running[execution_id] = host, Process(job, host.name, self.now, hangs=job in self.will_hang)
        self.processes.append(self._running[execution_id][1])
        self.will_hang.discard(job)
        return 0, 100 * DAY_S * SECOND_US

    def ended(self, execution_id, code):
        _, process = self._running.pop(execution_id)
        process.end, process.result = self.now, process.result or ("success" if code == 0 else "failure")

    def _using_nas(self):
        awake = (one for host, one in self._running.values() if not host.is_asleep)
        return [one for one in awake if one.machine == "nas" or one.job.endswith("backup")]

    def _work(self, host, execution_id, process):
        """Let a process work for a second."""
        is_backup = process.job.endswith("backup")
        is_stalled = is_backup and not self.is_on(self.nas)
        process.stalled_s = process.stalled_s + 1 if is_stalled else 0
        process.worked_s += not is_stalled
        if process.stalled_s > CONNECTION_TIMEOUT_S or (is_backup and self.is_disk_full and not is_stalled):
            host.launcher.end(execution_id, 1, None)
        elif process.worked_s >= WORK_S[process.job]:
            host.launcher.end(execution_id, 0, None)
            if process.job == "update":
                self.world.later(100_000, lambda: self.reboot(host))

    def run_second(self):
        self.world.run_for(int(self.now) + 1 - self.now + 1e-7)  # to the full second, despite rounding
        for execution_id, (host, process) in list(self._running.items()):
            if not host.is_asleep and not process.hangs:
                self._work(host, execution_id, process)
        self.nas_unused_s = self.nas_unused_s + 1 if self.is_on(self.nas) and not self._using_nas() else 0
