"""Seeds whose jobs combine many options (options.py), while machines go offline and return, and an operator intervenes.

Only everyday faults occur, so that promises.py can determine what must happen.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core import effects
from meshcron.core.agent import Agent
from meshcron.core.schedule.calendars import calendar_body
from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.job_fields import FIELDS
from meshcron.domain.model import HOST_TAG, Resource, has_tags, without_counts
from meshcron.domain.reasons import WAITING_FOR_CONTAINER
from meshcron.domain.standalone import check_standalone
from meshcron.errors import InvalidRequest
from meshcron.formats import entries
from meshcron.formats.protocol import PROTOCOL
from meshcron.formats.wake import MAC_TAG
from tests.simulation import invariants, options
from tests.simulation.builds import release
from tests.simulation.cluster import Cluster, seeded_rng
from tests.simulation.cluster_seeds import SCALED, formed, scaled
from tests.simulation.idle_machines import IDLE_AFTER_US, IdleMachines
from tests.simulation.local_starts import is_reported
from tests.simulation.promises import Promises
from tests.simulation.scenes import changed

COMBINED_EVERY = 4
"""One seed in this many also runs this scenario."""

TROUBLE_S = 70
STALLED_S = 200
STEP_S = 0.25
DRAIN_US = 8 * SECOND_US
"""Replaces the hour for which a reboot waits. It is longer than an order is valid."""

RECEIVER = '{"kind": "webhook", "to": "http://localhost/", "on": ["failure", "recovery", "missed", "success"]}'


def mac(host):
    return f"02:00:00:00:00:{host.number:02x}"


class Day:
    """A cluster of one or three voters and some workers that runs the jobs of a seed."""

    def __init__(self, seed, *, on_etcd=False, build=Agent):
        world = self.world = Cluster(seed, SCALED, on_etcd=on_etcd)
        rng = self.rng = seeded_rng(seed, "day")
        world.conditions = self.promises = Promises(world, seeded_rng(seed, "conditions"))
        world.silent_chance, world.tap, self._off = 0.5, self._wake, set()
        self._idle = IdleMachines(world, self.promises.reshaped)
        voters = rng.choice((1, 3, 3))
        for at in range(5):
            host = world.add({"role": "web" if at else "db", "at": str(at)}, can_vote=at < voters)
            host.build = build
            host.boot_start, host.facts = 1, {MAC_TAG: f"{mac(host)}@192.0.2.0/24", HOST_TAG: host.name}
            host.idle_after_us = 0 if host.can_vote else IDLE_AFTER_US
            self.promises.passing |= {host} if rng.random() < 0.75 else set()
        for host in world.hosts:
            host.start()
        formed(world)
        world.home = world.leader().agent.cluster
        today = rng.random() < 0.2
        self._ask(commands.PutResource(Resource("calendar", "holidays", calendar_body(f"2027-01-{15 + (not today)}"))))
        self._ask(commands.PutResource(Resource("receiver", "ops", RECEIVER)))
        self._has_standalone = options.has_standalone(seed)
        self._moves = seeded_rng(seed, "moves") if options.has_containers(seed) else None
        world.hosts[3].containers = ["db"]
        for job in options.jobs_of(seed):
            self._ask(commands.PutJob(job))
            if job.is_monitor:
                self._ask(commands.SetPingUrl(job.name, job.name))

    def _ask(self, command):
        self.world.ask(command)
        self.run_for(STEP_S)

    def run_for(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.world.run_for(STEP_S)
            self.promises.look()
            self._idle.look()

    def _wake(self, source, effect):
        if isinstance(effect, effects.RunWhenIdle):
            self._idle.ran(source)
            return True
        is_packet = isinstance(effect, effects.SendMagicPackets)
        for host in self.world.hosts if is_packet else ():
            if mac(host) in effect.request.interfaces:
                self._idle.woken |= {host}
                self.world.later(SECOND_US, lambda host=host: self._power_on(host))
        return is_packet

    def _power_on(self, host):
        if host in self._off and not host.is_up:
            self._off.remove(host)
            host.booted_boot_us = host.now().boot_us
            host.start()

    def _power_off(self, *hosts):
        for host in (one for one in hosts if one.is_up):
            host.crash()
            self._off.add(host)
            if self.rng.random() < 0.5:  # otherwise it sleeps, or only its agent has ended
                host.processes.clear()
                host.boot_start = host.starts_taken + 1
            self.world.later(self.rng.choice((2, 12, 25)) * SECOND_US, lambda host=host: self._power_on(host))

    def live(self):
        for _ in range(TROUBLE_S):
            self.strike()
            if self._moves and self._moves.random() < 0.15:  # sometimes the container is stopped, or runs twice
                self._start_container(self._moves.sample(self.world.hosts, self._moves.choice((0, 1, 1, 1, 1, 2))))
            self.run_for(1)

    def _start_container(self, holders):
        """Run the container on these hosts, and on no others."""
        for host in self.world.hosts:
            host.containers = ["db"] if host in holders else []

    def strike(self):
        """Inject one machine fault, or perform one operator action."""
        rng, leader, host = self.rng, self.world.leader(), self.rng.choice(self.world.hosts)
        chance = rng.random()
        if chance < 0.01:
            self._power_off(*self.world.hosts)
        elif chance < 0.15:
            self._power_off(host)
        elif chance < 0.25:
            self.promises.passing ^= {host}
        elif leader is not None and (jobs := list(leader.agent.state.jobs.values())):
            self.world.ask(self._request(leader.agent.state, rng.choice(jobs), host))

    def _request(self, state, chosen, host):
        rng, job = self.rng, chosen.job
        runs = sorted({one.run_id for one in self.world.leader().disk.executions.values() if not one.status.final})
        requests = [
            commands.PutJob(replace(job, paused_until=0 if job.paused_until else INDEFINITE_US)),
            commands.PutJob(replace(job, disabled=not job.disabled)),
            commands.PutJob(replace(job, owner=f"owner{self.world.events}")),
            commands.RenameJob(job.name, f"{job.name}x"),
            commands.SetPaused(paused=not state.paused and rng.random() < 0.3, allow_new_jobs=True),
            commands.SetPaused(paused=not self.promises.is_paused(host), tag=f"at={host.tags['at']}"),
            commands.StopRun(rng.choice(runs or [""])),
            *[commands.RunJob(job.name, on=rng.choice(((), (), (host.name,))))] * 4,
        ]
        if job.is_monitor:
            requests += [commands.RecordPing(job.name[:4], commands.Ping(one)) for one in ("start", "end", "fail")] * 3
        elif rng.random() < 0.03:
            self.promises.reshaped.add(chosen.uid)
            return commands.PutJob(
                options.random_job(rng, job.name, list(job.parent_jobs), may_stand_alone=self._has_standalone)
            )
        elif self._has_standalone and rng.random() < 0.3:
            return self._move(chosen) or rng.choice(requests)
        return rng.choice(requests)

    def _move(self, chosen):
        """Turn `standalone` on or off, or give the job other machines. Returns None if its options rule that out."""
        job = replace(
            chosen.job, standalone=True, tags=self.rng.choice((None, {"role": "web"}, {"at": "3"}, {"at": "4"}))
        )
        try:
            check_standalone(job)
        except InvalidRequest:
            return None
        self.promises.reshaped.add(chosen.uid)
        return commands.PutJob(replace(job, standalone=self.rng.random() < 0.7))

    def end(self):
        """Bring all machines back and stop scheduling new runs. Every waiting run must then start or be skipped."""
        world = self.world
        self.promises.passing = set(world.hosts)
        idle_s = finished = 0
        while idle_s < STALLED_S and finished < 10_000:
            for host in world.hosts:
                self._power_on(host)
            self.run_for(1)
            leader = world.leader()
            if leader is not None and self._is_over(leader):
                return leader
            if leader is not None:
                self._bring_container(leader.agent.state)
            before, finished = finished, max(finished, sum(one.status.final for one in world.latest_records.values()))
            idle_s = idle_s + 1 if finished == before else 0
        waiting = [one for one in world.leader().disk.executions.values() if not one.status.final]
        raise AssertionError(f"28: a run never ends: {waiting[:1]} {list(world.leader().disk.tables['owed'])}")

    def _bring_container(self, state):
        """Move the container to where one of the runs that wait for it can start."""
        if run := next((one for one in state.waiting.values() if one.reason.startswith(WAITING_FOR_CONTAINER)), None):
            wanted = without_counts(state.jobs[run.uid].job.tags)
            matching = [one for one in self.world.hosts if has_tags(wanted, one.tags, one.facts)]
            self._start_container(matching[:1] if run.follows_container else [self.world.by_node(run.node_id)])

    def _is_over(self, leader):
        state, paused = leader.agent.state, filter(self.promises.is_paused, self.world.hosts)
        requests = [commands.SetPaused(paused=False)] if state.paused else []
        requests += [commands.SetPaused(paused=False, tag=f"at={one.tags['at']}") for one in paused]
        for job in (one.job for one in state.jobs.values()):
            calm = replace(job, schedule="@manually", paused_until=0, pause_after=0, blackout=(), skip=(), jitter=0)
            calm = replace(calm, grace_us=SECOND_US) if job.is_monitor else calm
            requests += [commands.PutJob(calm)] if calm != job else []
        for request in requests:
            self.world.ask(request)
        rows = leader.disk.tables["owed"].values()
        is_idle = not state.open and all(row.kind in ("join", "late", "progress") for row in rows)
        applied = {one.agent.state.applied for one in self.world.hosts if one.is_up and one.agent.is_replica}
        is_idle = is_idle and is_reported(self.world, leader)
        is_whole = all(one.is_up for one in self.world.hosts) and len(applied) == 1
        return not requests and is_idle and is_whole and all(one.status.final for one in leader.disk.history.values())


def run_combination_seed(seed, *, kind=Day, **how):
    """Simulate one seed and check it. Raises AssertionError with the number of the violated invariant."""
    with (
        scaled(seed),
        changed("meshcron.core.leader.wake.waker.OFFLINE_US", 3 * SECOND_US),
        changed("meshcron.formats.pending.DRAIN_US", DRAIN_US),
    ):
        day = kind(seed, **how)
        day.live()
        leader = day.end()
        day.promises.check_results(leader)
        day.world.local.check_healed(leader)
        invariants.check_once_a_tick(leader)
        invariants.check_recorded(leader.disk, day.world.execution_checks.pruned)
        invariants.check_replay(leader)
    return day.world


def log_at_protocol(seed, protocol):
    """Return the log entries of a seed in which the cluster stays at `protocol`, which is OLDEST or PROTOCOL."""
    newer = [field.key for field in FIELDS if field.is_new and protocol < PROTOCOL]
    with scaled(seed), pytest.MonkeyPatch.context() as patch:
        patch.setattr("meshcron.core.ledger.log.KEPT_ENTRIES", 100_000)
        patch.setattr(options, "CHANCES", options.CHANCES | dict.fromkeys(newer, 0))
        day = Day(seed, build=release(protocol))
        day.live()
        leader = day.end()
    assert leader.agent.state.protocol == protocol
    return whole_log(leader)


def whole_log(leader):
    """Return all entries that a leader has applied. Its log must not have been compacted."""
    return [entries.decode(leader.disk.log[at].body) for at in range(1, leader.agent.state.applied.index + 1)]


def combined(seeds):
    return [seed for seed in seeds if seed % COMBINED_EVERY == 0]
