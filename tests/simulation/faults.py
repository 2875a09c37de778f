"""Injects the random faults of a seed, one at a time: in machines, disks, links and clocks, and as client requests and
membership changes."""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from functools import partial

import msgspec

from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Concurrency, History, Job
from meshcron.errors import Conflict
from tests.simulation.cluster import Cluster, NetworkFaults, seeded_rng
from tests.simulation.host import Host
from tests.simulation.networks import Networks
from tests.simulation.sleepers import Sleepers

POLICIES: tuple[Concurrency, ...] = ("allow", "forbid", "queue", "replace")
"""The concurrency policies, each also the name of a job. These jobs keep their schedule, so each tick must have a
record."""

ROLES = ("web", "web", "db", "mail")
"""The role tags of machines. They vary, so that most jobs leave out some agents."""

WANTED = (None, {"role": "web"}, {"role": "web:1"}, {"role": "web:2"}, {"role": "db"})
"""The tags that jobs may ask for. The first voter has role=web. A job for db may find no agent, which is recorded."""

SCRATCH = ("one", "two")
"""The names of the jobs that are edited, disabled and deleted."""

STANDALONE = ("stays", "moves")
"""The standalone jobs of a seed that has some. The second one changes its machines, and turns the option on and off."""

RELOCATE_CHANCE = 0.25
"""The chance, at each fault of such a seed, that the second job is edited."""

PAUSES_US = (300_000, 2 * SECOND_US, 8 * SECOND_US)
STEPS_US = (1_500_000, 20 * SECOND_US, 45 * SECOND_US, 3_600 * SECOND_US)
JUMPS_US = (700_000, 25 * SECOND_US, 4 * MINUTE_US, 40 * MINUTE_US, 2 * HOUR_US, 72 * HOUR_US, 365 * 24 * HOUR_US)
"""How far the clocks are off, in either direction, in the seeds that have `jump_clocks`."""

JUMP_CHANCE = 0.4
"""The chance, at each fault of such a seed, that clocks jump instead."""

ASKED_US = 10 * SECOND_US
"""How long a `members rm` that is not visible yet may still take effect."""

MOVE_CHANCE = 0.04
"""The chance, at each fault, that a machine gets another address."""

BATCH_CHANCE = 0.1
"""The chance, at each fault, that several clients write in the same event loop iteration."""

STOP_CHANCE = 0.4
"""The chance that an agent shuts down gracefully, instead of being killed."""

LOCK_CHANCE = 0.4
"""The chance that a job uses the seed's shared lock."""

LOCK_WAIT_US = 20 * SECOND_US

GONE_S = 0.6
"""How long after its death a machine can no longer become a voter. A member heard within the last 500 ms still can."""

STOPPED_S = 1.0
"""How long an agent may take to stop before it is killed. The driver would wait longer, so some die half way."""

REFUSED_S = 10.0
"""How long a copy may run before it must be refused."""

UNSEEN_US = SECOND_US
"""How long a death may go unnoticed."""

DRIFT_PPM = 200
"""The worst expected drift of a real clock, before scaling."""


class Faults:
    """The faults of one seed. None of them destroys the majority permanently."""

    def __init__(
        self, world: Cluster, *, hosts_max: int, schedules: tuple[str, ...], straggle_us: int, scale: int
    ) -> None:
        self.world = world
        self.hosts_max = hosts_max
        self.schedules = schedules
        self.straggle_us = straggle_us
        self.scale = scale
        """How much faster the protocol runs here than in the product. Clock drift is scaled by the same factor."""
        self._network_rng = seeded_rng(world.seed, "weather")
        self._networks = Networks(world)
        self._moves = seeded_rng(world.seed, "moves")
        self._locks = seeded_rng(world.seed, "edited locks")
        self._batches = seeded_rng(world.seed, "batches")
        self._stops = seeded_rng(world.seed, "stops")
        self._jumps = seeded_rng(world.seed, "jumps")
        self.jump_chance = 0.0
        self._holders = seeded_rng(world.seed, "holders")
        self._relocate_chance = 0.0
        self.sleepers: Sleepers | None = None
        self._asked: dict[str, int] = {}
        """When the removal of each member was requested, by node id."""
        self._lost_us = 0
        """When a machine last lost its disk."""
        self.flapping = world.random.choice(world.hosts) if world.random.random() < 0.3 else None
        if self.flapping is not None:
            self.flapping.priority = 200  # from its next start on
        self._kinds = self.kinds()

    def kinds(self) -> dict[Callable[[Host], None], int]:
        """Each kind of fault or repair, with its weight."""
        return {
            self.stop_or_crash: 8,
            self.start: 12,
            self.pause: 4,
            self.one_way_cut: 4,
            self.split: 4,
            self.split_around: 3,
            self.heal_links: 5,
            self.weather: 6,
            self.slow_disk: 4,
            self.hanging_disk: 2,
            self.wipe: 1,
            self.damage: 1,
            self.clone: 3,
            self.step_one_clock: 2,
            self.drift: 2,
            self.run_now: 5,
            self.edit: 5,
            self.delete: 2,
            self.pause_cluster: 2,
            self.newcomer: 2,
            self.remove: 2,
        }

    def strike(self) -> None:
        """Inject one fault, or repair one."""
        rng = self.world.random
        self.replace_leavers()
        if self.sleepers is not None:
            self.sleepers.strike()
        if self._moves.random() < MOVE_CHANCE:
            self._networks.move(self._moves.choice(self.world.hosts))
        if self._batches.random() < BATCH_CHANCE:
            self.write_together()
        if self._holders.random() < self._relocate_chance:
            self.relocate()
        if self._jumps.random() < self.jump_chance:
            self.jump_clocks()
            return
        if self.flapping is not None and rng.random() < 0.3:
            (self.crash if self.flapping.is_up else self.start)(self.flapping)
            return
        if rng.random() < 0.005:
            self.step_all_clocks()
            return
        (fault,) = rng.choices(list(self._kinds), list(self._kinds.values()))
        fault(rng.choice(self.world.hosts))

    # machines

    @staticmethod
    def crash(host: Host) -> None:
        if host.is_up:
            host.crash()

    def stop_or_crash(self, host: Host) -> None:
        if host.is_up and not host.paused_until_us and self._stops.random() < STOP_CHANCE:
            host.stop()
            self.world.run_until(lambda: not host.is_up, STOPPED_S)
        self.crash(host)

    @staticmethod
    def start(host: Host) -> None:
        if not host.is_up:
            host.start()

    def pause(self, host: Host) -> None:
        if host.is_up and not host.paused_until_us:
            host.pause(self.world.random.choice(PAUSES_US))

    # disks

    @staticmethod
    def slow_disk(host: Host) -> None:
        host.slow_disk = not host.slow_disk

    @staticmethod
    def hanging_disk(host: Host) -> None:
        host.hanging_disk = not host.hanging_disk

    def wipe(self, host: Host) -> None:
        """Replace the disk. The agent comes back with the same name but a new node id."""
        if self._may_lose(host):
            self._lose(host)
            host.start()

    def damage(self, host: Host) -> None:
        """Remove or corrupt a log entry. The agent must refuse to start. It then rejoins as a new member and gets its
        data from the others, as after `recover --salvage`."""
        inner = sorted(host.disk.log)[1:-1]
        if not inner or not self._may_lose(host):
            return
        self.crash(host)
        was = host.disk
        host.disk = copy.deepcopy(was)
        index = self.world.random.choice(inner)
        row = host.disk.log.pop(index)
        if self.world.random.random() < 0.5:
            host.disk.log[index] = msgspec.structs.replace(row, body=row.body[:-1] + b" ")
        host.start()
        assert not host.is_up, f"{host.name} starts with a damaged log"
        host.disk = was  # the lost disk still counts for the entries that it acknowledged
        self._lose(host)
        host.start()

    def clone(self, host: Host) -> None:
        """Start the host on a copy of a running machine's data directory. The original was there first, so the copy
        must be refused. The host is then adopted as a new member; its database is quarantined, because other agents
        vote in that cluster (runtime/recovery/quarantine.py).

        While the copy runs, the only other faults are late, repeated and slow messages, and the original is never the
        only voter. Nothing is promised if no other agent hears the original (README), or if the copy finds no agent.
        """
        if not self._finds_others(host):
            return
        original = self.world.random.choice(self.world.hosts)
        if original is host or not self._all_hear(original, besides=host) or not self._may_lose(host):
            return
        if not self._all_hear(original, besides=host):
            self.start(host)
            return
        world, may_go_back = self.world, self.world.rolled_back
        world.cuts.clear()
        world.weather = msgspec.structs.replace(world.weather, loss=0.0)
        crash_chance, world.crash_chance = world.crash_chance, 0.0
        self._lose(host)
        name, boot_start = host.name, original.boot_start
        host.copy_of(original)
        host.start()
        has_ended = world.run_until(lambda: not host.is_up or original.boot_start != boot_start, REFUSED_S)
        assert has_ended, f"two run as {host.name}\n{world.describe()}"
        if host.is_up:  # a job has rebooted the original, so nobody hears it
            host.crash()
        else:
            assert original.is_up, f"the original {original.name} ends instead of its copy"
        host.name = name
        host.wipe()
        world.rolled_back, world.crash_chance = may_go_back, crash_chance
        host.start()

    def _finds_others(self, host: Host) -> bool:
        """Whether an agent on this host can find others: by mDNS, or by a `--join` address of a running agent."""
        named = (self.world.machine_at(host, address) for address in host.joins)
        return host.has_mdns or any(one is not None and one is not host and one.is_up for one in named)

    def _all_hear(self, host: Host, besides: Host) -> bool:
        """Whether `host` cannot decide alone, and all running agents but `besides` share its cluster and hear it.

        They must be connected too: for a moment after its address has changed, a machine still counts as heard.
        """
        if not host.is_up or not host.agent.cluster or host.agent.ledger.voters == {host.node_id}:
            return False
        live = [one for one in self.world.hosts if one.is_up and one not in (host, besides)]
        still = any(one.paused_until_us for one in self.world.hosts)
        return (
            not still
            and bool(live)
            and all(
                one.agent.cluster == host.agent.cluster and one.agent.is_heard(host.node_id, one.now()) for one in live
            )
            and all(one.connections.reaches(host) for one in live)
        )

    def _lose(self, host: Host) -> None:
        self._lost_us = self.world.now_us
        self.crash(host)
        host.wipe()

    def _may_lose(self, host: Host) -> bool:
        """Whether the cluster can survive the permanent loss of this machine's disk. Crashes the machine and checks
        again, because a leader may unknowingly make it a voter just as it dies, and would then depend on it."""
        if not self._is_spare(host):
            return False
        self.crash(host)
        self.world.run_for(GONE_S)
        if not self._is_spare(host):
            self.start(host)
            return False
        return True

    def _is_spare(self, host: Host) -> bool:
        leader = self.world.leader()
        if leader is None or not leader.is_up or not leader.agent.ledger.roster_may_change() or self.leaving():
            return False
        voters = leader.agent.ledger.voters
        gone = {node_id for node_id in voters if self.world.by_node(node_id) is None}
        return host.node_id not in voters or 2 * (len(gone) + 1) < len(voters)

    # links

    def one_way_cut(self, host: Host) -> None:
        self.world.cuts.add((host, self.world.random.choice(self.world.hosts)))

    def split(self, _host: Host) -> None:
        hosts = self._shuffled()
        self.world.split(hosts[: len(hosts) // 2], hosts[len(hosts) // 2 :])

    def split_around(self, host: Host) -> None:
        rest = [one for one in self._shuffled() if one is not host]
        self.world.split_around([host], rest[: len(rest) // 2], rest[len(rest) // 2 :])

    def _shuffled(self) -> list[Host]:
        return list(self.world.random.sample(self.world.hosts, len(self.world.hosts)))

    def heal_links(self, _host: Host) -> None:
        self.world.cuts.clear()

    def weather(self, _host: Host) -> None:
        """Draw each network fault independently of the others."""
        self.world.weather = NetworkFaults(
            loss=self._network_rng.choice((0.0, 0.0, 0.2)),
            duplicate=self._network_rng.choice((0.0, 0.0, 0.3)),
            delay_us=self._network_rng.choice((NetworkFaults().delay_us, NetworkFaults().delay_us, (5_000, 300_000))),
            straggle=self._network_rng.choice((0.0, 0.0, 0.02)),
            straggle_us=self.straggle_us,
        )

    # clocks

    def step_one_clock(self, host: Host) -> None:
        host.turn_clock(self.world.random.choice((1, -1)) * self.world.random.choice(STEPS_US))

    def step_all_clocks(self) -> None:
        """Step all clocks by the same random amount, as a correction of the time server does."""
        self.turn_all_clocks(self.world.random.choice((1, -1)) * self.world.random.choice(STEPS_US))

    def turn_all_clocks(self, step_us: int) -> None:
        for host in self.world.hosts:
            host.turn_clock(step_us)

    def jump_clocks(self) -> None:
        """Set one clock or all clocks to a wrong time, and often correct it soon. Usually all other faults are repaired
        first, so that the cluster can follow at once."""
        rng, world = self._jumps, self.world
        if rng.random() < 0.7:
            self.end()
        hosts = list(world.hosts) if rng.random() < 0.8 else [rng.choice(world.hosts)]
        self._set_clocks(hosts, rng.choice((1, -1)) * rng.choice(JUMPS_US))
        if rng.random() < 0.7:
            self._set_clocks(hosts, 0)

    def _set_clocks(self, hosts: list[Host], ahead_us: int) -> None:
        """Set the hosts' clocks to `ahead_us` after the true time, while the agents run or across a restart."""
        rng, world = self._jumps, self.world
        restarting = hosts if rng.random() < 0.4 else []
        for host in restarting:
            self.crash(host)
        world.run_for(rng.choice((0, 0, 12)) if restarting else 0)
        if hosts == world.hosts:
            self.turn_all_clocks(world.true_wall_us + ahead_us - hosts[0].now().wall_us)
        for host in hosts:
            host.turn_clock(world.true_wall_us + ahead_us - host.now().wall_us)
        for host in restarting:
            self.start(host)
        world.happened["clocks jumped across a restart"] += bool(restarting)
        world.run_for(rng.choice((1, 4, 6)) + 2 * bool(restarting))

    def drift(self, host: Host) -> None:
        ppm = self.world.random.randrange(-DRIFT_PPM, DRIFT_PPM) * self.scale
        passed_us = host.now().wall_us
        host.wall_drift_ppm = ppm
        host.turn_clock(passed_us - host.now().wall_us)  # keep the clock from jumping when its rate changes

    # client requests

    def run_now(self, _host: Host) -> None:
        """Start a manual run, sometimes with parameters, which must stay secret."""
        env = self.world.random.choice((None, {"TOKEN": "s3cret"}))
        self.world.ask(commands.RunJob(self.world.random.choice(POLICIES), env))

    def edit(self, _host: Host) -> None:
        """Give a job a random schedule and concurrency policy, and enable or disable it."""
        job = self._scratch_job(self.world.random)
        self.world.ask(commands.PutJob(locked(job) if self._locks.random() < LOCK_CHANCE else job))

    def _scratch_job(self, rng: random.Random) -> Job:
        return Job(
            name=rng.choice(SCRATCH),
            schedule=rng.choice(self.schedules),
            command="true",
            concurrency=rng.choice(POLICIES),
            disabled=rng.random() < 0.3,
            catch_up=rng.choice(("skip", "latest")),
            retries=rng.choice((0, 1)),
            tags=rng.choice(WANTED),
        )

    def add_standalone_jobs(self) -> None:
        self._relocate_chance = RELOCATE_CHANCE
        for name in STANDALONE:
            _put(self.world, self._standalone_job(name))

    def add_sleepers(self, sleepers: Sleepers) -> None:
        self.sleepers = sleepers
        for job in sleepers.jobs(self.schedules):
            _put(self.world, job)

    def relocate(self) -> None:
        """Move a standalone job to other machines or to the leader, or start a manual run of a standalone job."""
        rng = self._holders
        job = msgspec.structs.replace(self._standalone_job(STANDALONE[1]), standalone=rng.random() < 0.7)
        self.world.ask(commands.PutJob(job) if rng.random() < 0.7 else commands.RunJob(rng.choice(STANDALONE)))

    def _standalone_job(self, name: str) -> Job:
        rng = self._holders
        return Job(
            name=name,
            schedule=rng.choice(self.schedules),
            command="true",
            standalone=True,
            tags=rng.choice((None, {"role": "web"}, {"role": "web"}, {"role": "db"}, {"role": "mail"})),
            concurrency=rng.choice(("allow", "forbid")),
            catch_up=rng.choice(("skip", "latest", "all")),
            retries=rng.choice((0, 0, 1)),
            timeout_us=rng.choice((0, 0, 2 * SECOND_US)),
            start_deadline_us=rng.choice((3, 20, 3600)) * SECOND_US,
            history=History(runs=100_000),
        )

    def write_together(self) -> None:
        """Send one batch of edits, manual runs and deletes. There are few jobs, so the calls often conflict. Some calls
        are repeated with their idempotency key."""
        rng, world = self._batches, self.world
        calls: list[tuple[commands.Command, str]] = []
        for _ in range(rng.randrange(2, 6)):
            edit, run = commands.PutJob(self._scratch_job(rng)), commands.RunJob(rng.choice(POLICIES))
            (command,) = rng.choices((edit, run, commands.DeleteJob(SCRATCH[0])), (4, 3, 1))
            if isinstance(command, commands.DeleteJob):
                world.deletable.add(command.name)
            key = rng.choice(("", f"key-{rng.getrandbits(64)}"))
            calls += [(command, key)] * rng.choice((1, 1, 2))
        rng.shuffle(calls)
        world.batches.append(list(zip(world.ask_together(*calls), (key for _, key in calls), strict=True)))

    def delete(self, _host: Host) -> None:
        self.world.deletable.add(SCRATCH[0])
        self.world.ask(commands.DeleteJob(SCRATCH[0]))

    def pause_cluster(self, _host: Host) -> None:
        self.world.ask(commands.SetPaused(paused=self.world.random.random() < 0.4))

    # membership

    def newcomer(self, _host: Host) -> None:
        if len(self.world.hosts) < self.hosts_max:
            tags = {"role": self.world.random.choice(ROLES)}
            self.world.add(tags, can_vote=self.world.random.random() < 0.6).start()

    def remove(self, host: Host) -> None:
        """Remove a member (`members rm`), one at a time, and only if others can vote. Not right after a disk was lost:
        if one of three voters dies for good just as another is removed, the majority is lost (`recover`)."""
        others = [one for one in self.world.hosts if one.can_vote and one is not host and one.is_up]
        if self.world.now_us - self._lost_us < UNSEEN_US:
            return
        if not self.leaving() and len(others) > 1 and self.world.leader() is not None:
            self._asked[host.node_id] = self.world.now_us
            self.world.ask(commands.RemoveMember(host.node_id))

    def leaving(self) -> bool:
        """Whether a member is leaving, or a recent removal may still take effect."""
        leader = self.world.leader()
        members = leader.agent.state.members.values() if leader is not None and leader.is_up else ()
        return any(one.leaving for one in members) or any(
            self.world.now_us - asked_us < ASKED_US for asked_us in self._asked.values()
        )

    def replace_leavers(self) -> None:
        """Restart the machines of removed members with empty disks."""
        leader = self.world.leader()
        if leader is None or not leader.is_up:
            return
        for host in self.world.hosts:
            if host.node_id in self._asked and leader.agent.state.member_of(host.node_id) is None:
                self.crash(host)
                host.wipe()
                host.start()

    # the quiet phase

    def end(self) -> None:
        """Repair everything except the clocks. The cluster outvotes a wrong clock or follows it."""
        for host in self.world.hosts:
            host.resume()
        self.world.heal()
        for host in self.world.hosts:
            host.wake_up()
            self.start(host)


def locked(job: Job) -> Job:
    """Return the job with the shared lock. Its start deadline is short, or a backlog would outlast the seed."""
    return msgspec.structs.replace(job, lock="db", start_deadline_us=min(job.start_deadline_us, LOCK_WAIT_US))


def some_jobs(world: Cluster, schedules: tuple[str, ...], deadlines_s: tuple[int, ...]) -> None:
    """Add a job for each concurrency policy, with its other fields drawn at random."""
    rng, locks = world.random, seeded_rng(world.seed, "locks")
    lock_chance = locks.choice((0, LOCK_CHANCE, 1))
    for policy in POLICIES:
        job = Job(
            name=policy,
            schedule=rng.choice(schedules),
            command="true",
            tags=rng.choice(WANTED),
            concurrency=policy,
            retries=rng.choice((0, 0, 2)),
            retry_delay_us=rng.choice((0, SECOND_US)),
            on_lost=rng.choice(("lost", "rerun")),
            catch_up=rng.choice(("skip", "latest", "all")),
            timeout_us=rng.choice((0, 0, 2 * SECOND_US)),
            start_deadline_us=rng.choice(deadlines_s) * SECOND_US,
            history=msgspec.structs.replace(Job(name="x", schedule="x").history, runs=100_000),
        )
        _put(world, locked(job) if locks.random() < lock_chance else job)


def _put(world: Cluster, job: Job) -> None:
    """Store a job. A newer option is refused until the leader has learned each replica's version from a heartbeat."""
    leader = world.leader()

    def knows_versions() -> bool:
        return all(host is leader or leader.agent.ring.beat_of(host.node_id) for host in world.hosts)

    may_be_refused = (job.lock or job.standalone) and not knows_versions()
    call = world.ask(commands.PutJob(job))
    assert world.run_until(partial(world.answers.__contains__, call), 5), "no answer to a write"
    if may_be_refused and isinstance(world.answers[call], Conflict):
        assert world.run_until(knows_versions, 5), "a new member sends no heartbeat"
        _put(world, job)
    else:
        assert isinstance(world.answers[call], commands.JobResponse), world.answers[call]
