"""A site with servers and rooms of PCs, judged by the simulator's own truth while machines are off.

The truth is which machines have power, which processes were started on them, and which notifications were sent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import SOMETIMES_OFFLINE, Receiver
from meshcron.runtime.status import FAILED
from meshcron.service.health.status import Statuses
from tests.simulation.cluster import Cluster, seeded_rng
from tests.simulation.cluster_seeds import LONG_TIMES_US, SCALE
from tests.simulation.scenes import add_receiver, led, put, runs_of, standing

LISTED_S = 15
"""The time after a change of power, or after a join, within which every agent's list of online machines is right."""

JOIN_S = 60
"""The time within which a machine joins. One that has found no cluster forms its own, and merges later."""

NAME_SILENCE_S = 8
"""How long a machine must be off before another takes its name. It is longer than any silence under packet loss."""

KINDS = ("worker", "sleeper", "both", "mixed")
"""The settings of the PCs: `voter = never`, `sometimes_offline`, both, or any of these. "default" is neither."""

PCS = {"role": "pc"}


@contextmanager
def short_times() -> Iterator[None]:
    """Shorten the long timeouts as the cluster seeds do."""
    with pytest.MonkeyPatch.context() as patch:
        for target, us in LONG_TIMES_US.items():
            patch.setattr(target, us // SCALE)
        patch.setattr("meshcron.core.leader.member_changes.NAME_SILENCE_US", NAME_SILENCE_S * SECOND_US)
        yield


class Site:
    """Servers that are meant to be always on, and PCs. No machine runs until `boot` or `power_on`."""

    def __init__(self, seed, servers, pcs, kind="both", *, on_etcd=False):
        world = self.world = Cluster(seed, on_etcd=on_etcd)
        world.silent_chance, world.lasts_us, world.tap = 1, SECOND_US // 5, self._see
        self.random, self._kind = seeded_rng(seed, "site"), kind
        self.servers = [world.add({"role": "server"}) for _ in range(servers)]
        self.pcs = []
        for _ in range(pcs):
            self.add_pc()
        self._launched = {}
        """The job and the name of the machine of each process, by the id of its execution."""
        self.due = {}
        """The names of the machines that must run each one-shot job. None stands for any one PC."""
        self._seen_offline = set()
        self._last_leader, self._declared_failed = None, frozenset()

    def add_pc(self):
        kind = self.random.choice(KINDS[:3]) if self._kind == "mixed" else self._kind
        pc = self.world.add(dict(PCS), can_vote=kind in ("sleeper", "default"))
        pc.facts = {SOMETIMES_OFFLINE: "true"} if kind in ("sleeper", "both") else {}
        self.pcs.append(pc)
        return pc

    def _see(self, host, effect):
        if isinstance(effect, effects.StartProcess):
            self._launched[effect.launch.execution_id] = effect.launch.env["MESHCRON_JOB"], host.name
        return False

    # Power

    def boot(self, hosts):
        """Start machines for the first time, in this order, and wait until they have joined."""
        for host in hosts:
            is_first = not any(one.is_up for one in self.world.hosts)
            host.keeps_ports = True
            host.start()
            self.world.run_for(4 if is_first else 0.2)
        self._join()
        if not self.world.home:
            self.world.home = led(self.world).agent.cluster
            put(self.world, "first", "@manually")
            add_receiver(self.world, "ops", Receiver(kind="webhook", to="http://localhost/", on=("failure", "missed")))

    def power_off(self, hosts):
        for host in hosts:
            if host.is_up:
                host.crash()
                host.processes.clear()

    def power_on(self, hosts, *, is_empty=False):
        """Start those that are off, in any order. With `is_empty`, they have lost their data directories."""
        for host in self.random.sample(hosts, len(hosts)):
            if not host.is_up:
                if is_empty:
                    host.wipe()
                self._seen_offline.discard(host.node_id)
                host.start()
                self.run_for(self.random.choice((0, 0, 0.25)))

    # Time

    def run_for(self, seconds):
        """Let time pass. The leader must never list a machine without power as online again.

        A PC that begins to lead on etcd also lists the machines that it has not heard yet. Its successor inherits only
        those that were declared failed.
        """
        for _ in range(int(seconds * 4)):
            self.world.run_for(0.25)
            if leader := self.world.leader():
                if leader is not self._last_leader:
                    self._seen_offline.intersection_update(self._declared_failed)
                self._last_leader, self._declared_failed = leader, leader.agent.shared.ring.failed
                dark = {one.node_id for one in leader.agent.roster()} - self._powered_ids()
                offline = self._listed_offline(leader) if dark else set()
                revived = self._seen_offline & (dark - offline)
                assert not revived, f"{len(revived)} machines without power are online again"
                self._seen_offline = dark & offline

    def settle(self):
        """Repair the network, wait for as long as the cluster may take, and check everything."""
        self.world.heal()
        self._join()
        self.run_for(LISTED_S)
        self.check_lists()
        self.check_voters()
        self.check_runs()

    def _join(self):
        for _ in range(JOIN_S * 4):
            if self.world.leader() and not self._outsiders():
                return
            self.run_for(0.25)
        assert self.world.leader(), f"no leader\n{self.world.describe()}"
        raise AssertionError(f"{sorted(self._outsiders())} have not joined\n{self.world.describe()}")

    def _outsiders(self):
        """Return the names under which a machine has power, but none has joined."""
        return {one.name for one in self.world.hosts if one.is_up} - {one.name for one in self.online()}

    def online(self):
        """Return the members that have power. Of several machines with one name, only one is a member."""
        leader = self.world.leader().agent
        powered = (one for one in self.world.hosts if one.is_up and one.agent.cluster == leader.cluster)
        return [one for one in powered if leader.state.member_of(one.node_id)]

    def _powered_ids(self):
        return {one.node_id for one in self.world.hosts if one.is_up}

    def _listed_offline(self, host):
        return {one.node_id for one in standing(host).member_views() if one.status == FAILED}

    # Jobs

    def add_once(self, name, tags=PCS, **fields):
        """Add a job that is due once, in two seconds."""
        at = datetime.fromtimestamp(self.world.true_wall_us // SECOND_US + 2, UTC)
        self.due[name] = {one.name for one in self.pcs} if tags == PCS else {None}
        return put(self.world, name, f"@at {at:%Y-%m-%dT%H:%M:%SZ}", tags=tags, **fields)

    def started(self, job):
        """Return how often a job's process has really started, by the name of the machine."""
        launched = self._launched.items()
        return Counter(name for id_, (one, name) in launched if one == job for _ in range(self.world.starts[id_]))

    def alerts(self, job):
        return [one for message in self.world.notified for one in message.notices if one.job == job]

    def records(self, job):
        return runs_of(self.world, led(self.world).agent.state.named(job).uid)

    def status(self, job):
        leader = led(self.world)
        statuses = Statuses(leader.agent.state, standing(leader).member_views(), self.world.true_wall_us)
        return statuses.of(leader.agent.state.named(job)).status

    # Checks

    def check_lists(self):
        """Every agent lists exactly the members that have power as online."""
        online = self.online()
        truth = {one.node_id for one in online}
        for host in online:
            listed = {one.node_id for one in host.agent.roster()} - self._listed_offline(host)
            assert not listed - truth, f"{len(listed - truth)} machines without power are online on {host.name}"
            assert not truth - listed, f"{len(truth - listed)} machines with power are offline on {host.name}"

    def check_voters(self):
        """Only servers vote, as many as the ledger allows, and those with power have all jobs."""
        leader, powered = led(self.world).agent, [one for one in self.servers if one.is_up]
        voters = [self.world.by_node(one) for one in leader.ledger.voters]
        assert set(voters) <= set(self.servers), f"{len(set(voters) - set(self.servers))} PCs vote"
        allowed = len(powered) if self.world.etcd else max(size for size in (1, 3, 5) if size <= len(self.servers))
        assert len(voters) == allowed, f"{len(voters)} of {len(self.servers)} servers vote"
        for server in powered:
            assert server.agent.state.jobs.keys() == leader.state.jobs.keys(), f"the server {server.name} lacks jobs"

    def check_runs(self):
        """Each due run has started once, waits for a machine that is off, or was reported."""
        online = {one.name for one in self.online() if one in self.pcs}
        for job, names in self.due.items():
            started = self.started(job)
            waiting = {one.agent for one in self.records(job) if not one.status.final}
            if names == {None}:
                assert started.total() <= 1, f"{job} has started on {dict(started)}"
                lacking = set() if started or (waiting and not online) else {"any PC"}
            else:
                assert max(started.values(), default=0) <= 1, f"{job} has started twice: {dict(started)}"
                lacking = names - started.keys() - (waiting - online)
            if lacking:
                assert self.alerts(job), f"{job} has not run on {sorted(lacking)}, and nobody was notified"
                assert self.status(job) != "ok", f"{job} has not run on {sorted(lacking)}, and its status is ok"
