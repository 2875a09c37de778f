"""The home of a health seed: its machines and processes. It records what happens in real_work.py, and checks invariants
39 and 40 every second."""

from __future__ import annotations

from datetime import datetime
from math import inf

from msgspec.structs import replace

from meshcron.core import effects
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.event_types import DEFAULT_EVENTS, MACHINE_EVENTS
from meshcron.domain.model import HOST_TAG
from meshcron.domain.notices import SOMETIMES_OFFLINE, Receiver
from meshcron.formats.rows import DropHistory
from meshcron.runtime.schedules import Schedules
from meshcron.service.health.status import Statuses
from tests.simulation.cluster import Cluster, seeded_rng
from tests.simulation.cluster_seeds import SCALED, formed
from tests.simulation.conditions import Conditions
from tests.simulation.health_invariants import Verdicts
from tests.simulation.health_operator import Operator
from tests.simulation.host import BOOT_US
from tests.simulation.real_work import (
    ARMED_S,
    NEW_LEADER_S,
    Machines,
    Process,
    Work,
)
from tests.simulation.scenes import add_receiver, ask, led, standing
from tests.simulation.world import START_WALL_US

CALM_S = 50

QUIET_SECOND = 3
"""Every schedule is due at multiples of 10 s. At this second, runs have ended, and the operator acts."""

LEAVING_SECONDS = (1, QUIET_SECOND, 7, 8, 9)
"""The seconds of each 10 s period at which machines go offline. Some are just before a tick, when its order was already
sent."""

REPORT_S = 1
RECONNECT_S = 3
"""How long a result takes to be committed, and a machine to be connected again."""

DURATIONS_S = {"hangs": 10_000, "hangs once": 10_000, "slow": 7, "long once": 25, "longer once": 45}
MODES = (
    *["fails"] * 3,
    "hangs",
    "hangs",
    "hangs once",
    "hangs once",
    "slow",
    "long once",
    "longer once",
    "refuses",
    "",
)
"""How a command can behave. After `once`, the later runs succeed."""

WEBHOOK = Receiver(kind="webhook", to="http://localhost/")
RECEIVERS = {
    "ops": replace(WEBHOOK, on=(*DEFAULT_EVENTS, *MACHINE_EVENTS)),
    "failures": replace(WEBHOOK, on=("failure",)),
    "gaps": replace(WEBHOOK, on=("missed", "recovery")),
    "everything": replace(WEBHOOK, on=(*DEFAULT_EVENTS, "success")),
    "named": replace(WEBHOOK, every_job=False),
    "check": replace(WEBHOOK, kind="ping"),
}

SLEEPERS = ("nas", "laptop", "spare")


def status_of(leader):
    """Return the product's function from a job's state to its status."""
    now_us = leader.agent.clock.wall_us(leader.now())
    is_blacked_out = Schedules(leader.agent, leader.now).is_blacked_out
    return Statuses(leader.agent.state, standing(leader).member_views(), now_us, is_blacked_out=is_blacked_out).of


class Commands(Conditions):
    """Delegates to Home the decision how each process ends."""

    def __init__(self, home):
        super().__init__(home.world, home.rng)
        self.started, self.ended = home.started, home.ended


class Home:
    """A cluster of one or three servers, and three machines that sleep. Or one desktop that `is_alone`, and sleeps."""

    def __init__(self, seed, *, on_etcd=False, is_quiet=False, servers=0, is_alone=False):
        world = self.world = Cluster(seed, SCALED, on_etcd=on_etcd)
        self.rng, self.is_quiet, self.is_alone = seeded_rng(seed, "home"), is_quiet, is_alone
        world.conditions, world.tap, world.silent_chance = Commands(self), self._see, 0.5
        self.verdicts = Verdicts(world, RECEIVERS)
        self.works: dict[str, Work] = {}
        self.modes: dict[tuple[str, str], str] = {}
        """How the command of a job behaves on a machine, if it does not simply succeed."""
        self.offline: dict[str, float] = {}
        """When each offline machine returns."""
        self.around, self.operator = Machines(sleepers=SLEEPERS), Operator(self)
        self.leaving = ""
        """The machine that is being removed."""
        self._launches, self._processes, self._unreported = {}, {}, []
        self._term, self._connected = None, {}
        self._started = 0
        """When an agent last started."""
        self._outages = {}
        """Until when each machine may be offline because of a fault, as opposed to normal sleep."""
        servers = ("server", "second", "third")[: servers or self.rng.choice((1, 1, 1, 1, 3))]
        names = servers[:1] if is_alone else (*servers, *SLEEPERS)
        self.hosts = {name: self._add(name, sleeps=name not in servers) for name in names}
        for host in world.hosts:
            host.start()
        formed(world)
        world.home = world.leader().agent.cluster
        for name, receiver in RECEIVERS.items():
            add_receiver(world, name, receiver)
        world.run_for(10 + QUIET_SECOND - self.now % 10)

    def _add(self, name, *, sleeps):
        host = self.world.add({"at": name, "sleeps": "yes" if sleeps else "no"}, can_vote=not sleeps)
        host.name, host.slots, host.down_after_us = name, 100, 8 * SECOND_US
        host.horizon_us = SECOND_US if self.world.etcd else host.horizon_us  # etcd adds the lease of 2 s
        host.facts = {HOST_TAG: name} | ({SOMETIMES_OFFLINE: "true"} if sleeps else {})
        return host

    @property
    def now(self):
        return (self.world.now_us - BOOT_US) / SECOND_US

    def add(self, job):
        wanted = {key: value.partition(":")[0] for key, value in (job.tags or {}).items()}
        machines = [name for name, host in self.hosts.items() if wanted.items() <= host.tags.items()]
        parents = [self.works[name] for name in job.parent_jobs]
        self.works[job.name] = Work(job, machines, parents, self.around, self.now)
        assert isinstance(response := ask(self.world, commands.PutJob(job)), commands.JobResponse), response

    # Processes and deliveries

    def _see(self, _host, effect):
        if isinstance(effect, effects.StartProcess):
            self._launches[effect.launch.execution_id] = effect.launch
        elif isinstance(effect, effects.Deliver):
            self.verdicts.delivered(effect.message, self.now)
        elif isinstance(effect, effects.Persist):
            self.world.happened["pruned by age"] += any(
                isinstance(row, DropHistory) and row.before_wall_us > START_WALL_US for row in effect.rows
            )
        return False

    def started(self, host, execution_id):
        """Return the exit code and the duration of a process."""
        launch = self._launches.pop(execution_id)
        env, is_check = launch.env, launch.command == "check"
        work = self.works[env["MESHCRON_JOB"]]
        scheduled = datetime.fromisoformat(env["MESHCRON_SCHEDULED_AT"]).timestamp() - START_WALL_US / SECOND_US
        process = Process(host.name, env["MESHCRON_RUN"], int(env["MESHCRON_ATTEMPT"]), scheduled, self.now, is_check)
        work.processes.append(process)
        self._processes[execution_id] = work, process
        mode = self.modes.get((work.job.name, host.name), "")
        if is_check:
            return int(mode == "refuses" or (mode == "fails" and process.attempt > 1)), 50_000
        self.world.happened["hung run"] += mode.startswith("hangs")
        self.world.happened["standalone run"] += work.job.standalone
        self.world.happened["child of two parents"] += bool(work.parents)
        self.world.happened["child of a frequent and a rare parent"] += len({one.period for one in work.parents}) > 1
        if mode.endswith(" once"):
            del self.modes[work.job.name, host.name]
        lasts_us = DURATIONS_S.get(mode, 0) * SECOND_US or self.rng.choice((2000, 300_000, 700_000))
        return int(mode == "fails"), lasts_us

    def ended(self, execution_id, code):
        work, process = self._processes[execution_id]
        if process.is_check:
            is_unneeded = code and work.job.otherwise == "skip"
            self._finish(execution_id, "not needed" if is_unneeded else "passed" if code == 0 else "refused")
        elif code is None:
            has_timed_out = 0 < work.job.timeout_us / SECOND_US <= work.waking_time(process, self.now) + 0.1
            is_replaced = work.job.concurrency == "replace" and (self.now + 0.1) % 10 < 0.3
            is_killed = not has_timed_out or is_replaced or process.run in self.operator.killed
            self._finish(execution_id, "killed" if is_killed else "failure")
        else:
            self._finish(execution_id, "failure" if code else "success")
            host = next(one for one in self.world.hosts if one.name == process.machine)
            if host.is_up:
                host.later(450, lambda: self._note_kill(host, execution_id, process))

    @staticmethod
    def _note_kill(host, execution_id, process):
        """A kill counts if it reaches the agent between the exit of a process and the agent's notice of that."""
        if (seen := host.agent.runner._seen.get(execution_id)) and seen.ending_as == "killed":
            process.result = "killed"

    def _finish(self, execution_id, result):
        _, process = self._processes.pop(execution_id)
        process.end, process.result = self.now, result
        self._unreported.append(process)
        self.world.happened[f"process: {result}"] += 1

    # Machines

    def leave(self, name, how, seconds):
        """Take a machine offline: it `suspends`, `shuts down`, `travels` with its agent running, or `loses power`."""
        host = self.hosts[name]
        self.offline[name] = self.now + seconds
        self.around.absences.append([name, self.now, inf])
        self.world.happened[f"machine {how}"] += 1
        if how == "suspends":
            self.around.suspends.append(self.around.absences[-1])
            self.world.happened["only machine suspends"] += self.is_alone
            host.suspend()
            return
        if how == "travels":
            self.world.split([host])
            return
        if how == "shuts down":
            host.stop()
        else:
            host.crash()
        for execution_id in host.processes:
            self._finish(execution_id, "vanished")
        host.processes.clear()

    def _return(self, name):
        host = self.hosts[name]
        del self.offline[name]
        next(one for one in reversed(self.around.absences) if one[0] == name)[2] = self.now
        self.world.cuts = {pair for pair in self.world.cuts if any(one.name in self.offline for one in pair)}
        if host.is_up:
            host.resume()
            return
        host.start()
        self._started = self.now
        # A new agent confirms a failure only after 10 s. A run that is ordered on that machine meanwhile is lost.
        for other in (
            one for one, begin, _ in self.around.absences if one in self.offline and begin >= self.now - RECONNECT_S
        ):
            self._outages[other] = self.offline[other] + RECONNECT_S

    def _may_sleep(self, name):
        """A machine does not fall asleep during a run that is about to end, or before it has caught up."""
        running = [one for _, one in self._processes.values() if self.now - one.start < 1]
        is_busy = any(one.machine == name for one in (*running, *self._unreported))
        return not is_busy and max(self._connected.get(name, inf), self._started) < self.now - RECONNECT_S

    def _move_machines(self):
        rng = self.rng
        if self.is_alone and self.now % 10 == QUIET_SECOND and self._may_sleep("server") and rng.random() < 0.3:
            self.leave("server", "suspends", rng.choice((20, 40, 60, 70)))
        for name in SLEEPERS:
            if name in self.hosts and name != self.leaving and self._may_sleep(name) and rng.random() < 0.05:
                how = rng.choice(("suspends", "shuts down", "travels"))
                self.leave(name, how, rng.choice((7, 12, 12, 25, 40, 90)))

    def _strike(self):
        """Change how a command behaves, or cut the power."""
        rng = self.rng
        work, name = self.works[rng.choice(sorted(self.works))], rng.choice(sorted(self.hosts))
        chance = rng.random()
        if chance < 0.09:
            mode = rng.choice(MODES)
            mode = "refuses" if work.job.only_if and rng.random() < 0.4 else mode
            for machine in self.hosts if rng.random() < 0.5 else sorted(work.machines)[-1:]:
                self.modes[work.job.name, machine] = mode
        elif chance < 0.1 and name not in (*self.offline, self.leaving) and not self.hosts[name].barriers.waiting:
            self.verdicts.has_outage = True
            self.leave(name, "loses power", rng.choice((4, 15, 40)))
            self._outages[name] = self.offline[name] + RECONNECT_S

    # Time

    def _follow_leader(self):
        """Note the terms, and which machines can report. Returns the leader if it has had time to take over."""
        leader, now = self.world.leader(), self.now
        leader = None if leader and leader.is_asleep else leader
        term = leader and (leader.name, leader.agent.ledger.term)
        if term != self._term:
            self._term, self._connected = term, {}
            self.verdicts.interrupt()
            if self.around.terms and self.around.terms[-1][1] == inf:
                self.around.terms[-1][1] = now - 1
            if leader:
                self.around.terms.append([now, inf])
        online = self.hosts.keys() - self.offline.keys() - {self.leaving} if leader else ()
        self._connected = {name: self._connected.get(name, now) for name in online}
        for one in self._unreported:
            if now >= self._connected.get(one.machine, inf) + RECONNECT_S:
                one.known = max(one.end + REPORT_S, self._connected[one.machine] + RECONNECT_S)
            elif one.machine not in self.hosts:
                one.known, one.result = now, "vanished" if one.result == "failure" else one.result  # never reported
        self._unreported = [one for one in self._unreported if one.known == inf]
        return leader if leader and now >= self.around.terms[-1][0] + RECONNECT_S else None

    def _is_steady(self):
        """Whether all servers are online, and the leader is the first or no longer new."""
        is_new = len(self.around.terms) > 1 and self.now < self.around.terms[-1][0] + NEW_LEADER_S + 1
        return self._term and not is_new and self.offline.keys() <= set(SLEEPERS)

    def _note_disturbances(self, leader):
        now = self.now
        out = {name for name, until in self._outages.items() if now <= until}
        left_with_order = {
            name for name, begin, end in self.around.absences if end == inf and begin % 10 > 10 - ARMED_S
        }
        only_slept = self.is_alone and not self.verdicts.has_outage and not self.world.etcd  # a lease would expire
        is_led = (only_slept or self._is_steady()) and out <= set(SLEEPERS)
        for work in self.works.values():
            used = work.machines | set(work.job.needs)
            cannot_wait = work.job.catch_up == "skip" and not 0 < work.max_age < inf and used & self.offline.keys()
            may_hold_check = work.job.only_if and work.machines & left_with_order  # a check does not move or wait
            if not is_led or used & out or cannot_wait or may_hold_check or self.leaving in work.removed:
                work.disturbed = now
        if leader and self.leaving and not leader.agent.state.member_of(self.hosts[self.leaving].node_id):
            host, self.leaving = self.hosts.pop(self.leaving), ""
            self.offline.pop(host.name, None)
            if host.is_up:
                host.crash()

    def run_for(self, seconds, *, is_eventful=False):
        """Check the invariants every second."""
        for _ in range(seconds):
            self.world.run_for(int(self.now) + 1 - self.now + 1e-7)  # to the full second, despite rounding
            for name in [name for name, until in self.offline.items() if until <= self.now]:
                self._return(name)
            leader = self._follow_leader()
            self._note_disturbances(leader)
            if leader:
                self._check(leader)
            if leader and self.now % 10 == QUIET_SECOND and self._is_steady():
                self.operator.follow_up()
                if is_eventful and not self.is_quiet:
                    self.operator.act()
            if is_eventful and leader and self.now % 10 in LEAVING_SECONDS and self._is_steady():
                self._move_machines()
            if is_eventful and not self.is_quiet:
                self._strike()

    def status(self, name):
        """The status that the cluster shows for a job."""
        leader = led(self.world)
        return status_of(leader)(leader.agent.state.named(name))

    def _check(self, leader):
        status = status_of(leader)
        for state in leader.agent.state.jobs.values():
            self.verdicts.check(self.works[state.job.name], status(state), self.now)

    def calm_down(self):
        """Bring all machines back, let all commands succeed again, and kill the runs that hang."""
        self.modes.clear()
        self.offline = {name: min(until, self.now + 5) for name, until in self.offline.items()}
        self.run_for(12)
        led(self.world)
        for work in self.works.values():
            self.operator.kill(work)
        self.run_for(CALM_S - 12)
