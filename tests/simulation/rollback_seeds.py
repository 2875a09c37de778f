"""Seeds in which the only voter returns from a snapshot, amid crashes, cut links and writes (invariants 48 and 49).

Each write adds a job with a new name, so a state shows which writes it has.
"""

from __future__ import annotations

import copy
from collections import Counter

from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.core.catalog.state.state import State
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.domain.notices import ROLLED_BACK, SOMETIMES_OFFLINE, TAKEN_OVER
from tests.simulation import firewalls
from tests.simulation.cluster import Cluster, NetworkFaults, seeded_rng
from tests.simulation.host import Host
from tests.simulation.log_checks import LogChecks
from tests.simulation.scenes import OPS, add_receiver, put, voters_are

ROLLBACKS_EVERY = 5
"""One cluster seed in this many also runs a seed of this kind."""

LAPTOP = {SOMETIMES_OFFLINE: "true"}


class Recorded(Agent):
    """An agent that can be rebuilt as it was at an earlier moment, like a snapshot that includes the memory."""

    def __init__(self, settings, loaded):
        self.built_from, self.calls = (settings, copy.deepcopy(loaded)), []
        self.first_effects = None
        super().__init__(settings, loaded)

    def start(self, now):
        if self.first_effects is not None:
            return self.first_effects
        self.calls.append((None, now))
        return super().start(now)

    def handle(self, event, now):
        self.calls.append((event, now))
        return super().handle(event, now)

    def as_after(self, count):
        """Return the agent after its first `count` calls. Its `start` only opens the connections again."""
        settings, loaded = self.built_from
        agent = Recorded(settings, copy.deepcopy(loaded))
        for event, now in self.calls[:count]:
            agent.start(now) if event is None else agent.handle(event, now)
        agent.first_effects = [agent.known._connected]
        return agent


class Site:
    """One voter, with replicas and workers, and all that clients have been told."""

    def __init__(self, seed: int, *, replicas=("server",), workers=0) -> None:
        self.world = world = Cluster(seed)
        self.rng = seeded_rng(seed, "rollbacks")
        self.starts: list[tuple[str, int]] = []
        """The machine and the scheduled time of each process."""
        self._scheduled_wall_us: dict[str, int] = {}
        """By execution ID. A process behind its start barrier may begin while its agent is down."""
        self.calls: dict[str, str] = {}
        """The call that has added each job."""
        self.given_up: set[str] = set()
        """The writes in the databases that replicas have set aside."""
        self.newer: set[str] = set()
        """The writes that the replicas had at the rollback."""
        self.lost_calls: set[str] = set()
        """The writes that the voter has accepted between the snapshot and the rollback."""
        world.conditions.started, world.tap = self._on_start, self._on_effect
        self.voter = self._add("voter")
        self.voter.build = Recorded
        self.voter.start()
        voters_are(world, 1)
        world.home = self.voter.agent.cluster
        for kind in (*replicas, *["worker"] * workers):
            self.join(kind)
        add_receiver(world, "ops", replace(OPS, on=(*OPS.on, "failure")))
        put(world, "tick", "*/5 * * * * *", tags={"role": "other"}, catch_up="all")
        world.run_for(4)

    def _add(self, kind: str) -> Host:
        host = self.world.add({"role": "voter" if kind == "voter" else "other"}, can_vote=kind != "worker")
        host.keeps_ports, host.facts = True, LAPTOP if kind == "laptop" else {}
        return host

    def join(self, kind: str) -> None:
        host = self._add(kind)
        if kind == "closed":
            firewalls.block(self.world, firewalls.inbound(self.world, [host]))
        host.start()
        self.world.run_until(lambda: host.is_up and host.agent.cluster == self.world.home, 20)

    def _on_start(self, host: Host, execution_id: str) -> tuple[int, int]:
        start = host.name, self._scheduled_wall_us[execution_id]
        assert start not in self.starts or not host.can_vote, f"P1: {host.name} repeats the run of {start[1]}"
        self.starts.append(start)
        return 0, 1000

    def _on_effect(self, host: Host, effect: effects.Effect) -> bool:
        if (launch := getattr(effect, "launch", None)) and (seen := host.agent.runner._seen.get(launch.execution_id)):
            self._scheduled_wall_us[launch.execution_id] = seen.order.scheduled_wall_us
        if isinstance(effect, effects.StartOver) and not host.agent.keeper.takes_over and host is not self.voter:
            self.given_up |= self.writes_on(host)
        return False

    # Writes

    def write(self) -> str:
        name = f"write{len(self.calls)}"
        job = Job(name=name, schedule="@yearly", command="true")
        self.calls[name] = self.world.ask(commands.PutJob(job, actor="admin@client"))
        return name

    def acknowledged(self) -> set[str]:
        answers = self.world.answers
        return {name for name, call in self.calls.items() if isinstance(answers.get(call), commands.JobResponse)}

    def writes_on(self, host: Host) -> set[str]:
        return self.calls.keys() & State.load(host.disk.load()).uids.keys()

    # The rollback

    def take_snapshot(self, *, with_memory: bool = False) -> None:
        voter = self.voter
        if not voter.is_up:
            with_memory = False
        elif with_memory:
            with_memory = self.world.run_until(lambda: voter.is_up and voter.durable == voter.agent._persists, 2)
        self._memory = (voter.agent, len(voter.agent.calls), voter.now()) if with_memory else None
        self._snapshot = copy.deepcopy(voter.disk), voter.starts_taken
        self._calls_before = self.acknowledged()

    def roll_back(self) -> None:
        """The logs of this generation now contradict each other, so only those of later ones are compared."""
        world, voter = self.world, self.voter
        if voter.is_up:
            voter.crash()
        world.run_for(self.rng.choice((0.5, 3, 12)))
        self.lost_calls = self.calls.keys() - self._calls_before
        self.newer = {name for host in world.hosts if host is not voter for name in self.writes_on(host)}
        world.voter_rolled_back = world.rolled_back = True
        world.forget_entries()
        for host in world.hosts:
            host.disk.may_forget_term = True

        def watch(host: Host) -> None:
            world.intended.update(host.agent.state.open)
            if host.agent.state.generation:
                LogChecks.watch(world.log_checks, host)

        world.log_checks.watch, world.log_checks.check_samples = watch, lambda: None
        voter.disk, voter.starts_taken = self._snapshot
        if self._memory is None:
            voter.start()
            return
        recorded, count, then = self._memory
        agent = recorded.as_after(count)
        voter.boot_shift_us -= voter.now().boot_us - then.boot_us
        voter.starts_taken -= 1
        voter.build = lambda _settings, _loaded: agent
        voter.start()
        voter.build, voter.durable = Recorded, agent._persists

    def keepers(self) -> list[Host]:
        """The replicas that wait for a user's choice, the one with the newest data first."""
        found = [host for host in self.world.hosts if host.is_up and host.agent.keeps_newer_data]
        return sorted(found, key=lambda host: -host.agent.ledger.last_index)

    def statuses(self) -> list[str]:
        """Those of the notifications about the rollback."""
        messages = {message.id: message for message in self.world.notified}.values()
        found = (notice.status for message in messages for notice in message.notices)
        return [status for status in found if status in (ROLLED_BACK, TAKEN_OVER)]

    def is_one(self) -> bool:
        """Whether all machines follow one leader."""
        leader = self.world.leader()
        return leader is not None and all(
            host.is_up
            and (host.agent.generation, host.agent.leader) == (leader.agent.generation, leader.node_id)
            and leader.agent.is_heard(host.node_id, leader.now())
            for host in self.world.hosts
        )

    # Faults

    def trouble(self, seconds: float, *, write_chance: float, fault_chance: float) -> None:
        world, rng = self.world, self.rng
        until_us = world.now_us + seconds * SECOND_US
        while world.now_us < until_us:
            world.run_for(rng.choice((0.002, 0.05, 0.5, 1.5)) * rng.random())
            if rng.random() < write_chance:
                self.write()
            if rng.random() < fault_chance:
                self._strike(rng.choice(world.hosts), rng.choice(world.hosts))

    def _strike(self, host: Host, other: Host) -> None:
        world, rng = self.world, self.rng
        match rng.choice(("crash", "restart", "restart", "cut", "weather", "slow disk", "repair", "repair")):
            case "crash" | "restart" as fault:
                if host.is_up:
                    host.crash()
                if fault == "restart":
                    self._start(host)
            case "cut":
                world.cuts |= {(host, other), *[(other, host)] * rng.randrange(2)}
            case "weather":
                world.weather = NetworkFaults(loss=0.2, duplicate=0.3, straggle=0.02, straggle_us=20 * SECOND_US)
            case "slow disk":
                host.slow_disk = True
            case _:
                self.repair()

    @staticmethod
    def _start(host: Host) -> None:
        if not host.is_up:
            host.incarnation += 1  # it may be about to restart by itself
            host.start()

    def repair(self) -> None:
        self.world.heal()
        for host in self.world.hosts:
            self._start(host)


def run_rollback_seed(seed: int, outcomes: Counter[str]) -> Cluster:
    """Simulate and check one seed, and count its outcome."""
    rng = seeded_rng(seed, "site")
    replicas = rng.choice([("server",)] * 6 + [("laptop",), ("closed",), ("server", "laptop"), ()])
    site = Site(seed, replicas=replicas, workers=rng.choice((0, 0, 1)))
    world = site.world
    world.silent_chance = 0.5
    site.trouble(4, write_chance=0.3, fault_chance=rng.choice((0, 0, 0.2)))
    world.run_for(rng.choice((0, 2, 2, 2)))
    site.take_snapshot(with_memory=rng.random() < 0.4 and bool(replicas))
    if not replicas or rng.random() < 0.1:
        site.repair()
        site.join("laptop" if replicas else "server")
    site.trouble(rng.choice((3, 15)), write_chance=0.4, fault_chance=rng.choice((0, 0.1, 0.2)))
    if rng.random() < 0.5:
        site.repair()
        world.run_for(3)

    site.roll_back()
    world.crash_chance = rng.choice((0, 0, 0.005))
    site.trouble(rng.choice((2, 8, 20)), write_chance=rng.choice((0, 0.1, 0.5)), fault_chance=rng.choice((0, 0.3)))
    site.repair()
    world.run_for(45)
    outcomes[f"rollbacks: {check_outcome(site)}"] += 1
    return world


def check_outcome(site: Site) -> str:
    """Check what the cluster has done by itself, run `meshcron recover` where it is printed, and name the outcome."""
    world = site.world
    leader, keepers = world.leader(), site.keepers()
    assert leader is not None, f"18: no leader\n{world.describe()}"
    current = site.writes_on(leader)
    has_taken_over = any(host.agent.generation for host in world.hosts if host.is_up)
    lost = site.acknowledged() - site.lost_calls - current
    assert not lost, f"49: the acknowledged writes {sorted(lost)} are lost\n{world.describe()}"
    kept = current.union(*map(site.writes_on, keepers))
    assert site.newer | site.given_up <= kept, f"49: {sorted((site.newer | site.given_up) - kept)} were given up"
    assert site.statuses() or not (keepers or has_taken_over), "49: nobody is notified"
    if keepers:
        world.undiallable.clear()  # as the manual says for a machine that accepts no connections
        world.rewired += 1
        keepers[0].give(events.DataChosen("recover"))
    assert world.run_until(site.is_one, 90), f"49: the machines do not unite\n{world.describe()}"
    world.run_for(12)
    leader = world.leader()
    assert leader is not None
    assert site.newer <= site.writes_on(leader), f"49: {sorted(site.newer - site.writes_on(leader))} are not back"
    assert site.statuses().count(TAKEN_OVER) == bool(keepers or has_taken_over), "49: the new leader does not notify"
    assert world.run_until(lambda: world.leader() and not world.leader().facts, 90), "49: a laptop keeps the vote"
    recent = {name for name, wall_us in site.starts if wall_us > world.true_wall_us - 6 * SECOND_US}
    assert recent == {host.name for host in world.hosts[1:]}, f"11: only {sorted(recent)} run the job"
    return "recovered by the command" if keepers else "automatic takeover" if has_taken_over else "no replica was ahead"
