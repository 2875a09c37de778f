"""Runs one network seed: closed machines join, more firewalls go up, and then come the faults of a cluster seed.

firewalls.py draws the networks, and network_checks.py has the checks.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from meshcron.core.events import MessageReceived
from meshcron.domain.constants import SECOND_US
from meshcron.formats.ledger_messages import TakeOver
from tests.simulation import cluster_seeds, firewalls
from tests.simulation import network_checks as checks
from tests.simulation.cluster import Cluster, seeded_rng
from tests.simulation.cluster_seeds import LED_S, LONG_TIMES_US, SCALE, SCALED, SILENT_CHANCE, TROUBLE_S
from tests.simulation.etcd_faults import EtcdFaults
from tests.simulation.faults import ROLES, Faults, some_jobs
from tests.simulation.networks import Networks
from tests.simulation.scenes import led, voters_are

LARGE_EVERY = 7
"""One seed in this many has more than 8 members, so that not all of them connect to each other."""

LARGE_SIZES = (9, 9, 10, 12)
SCHEDULES = ("*/5 * * * * *", "@every 7s", "*/10 * * * * *")

FALLBACK_S = 5
"""Enough time for a fallback to begin."""

JOIN_S = 30
"""How long a machine that has moved, or has started over with an empty disk, may take to find the leader."""

VOTE_TIMEOUTS = ("meshcron.core.ledger.voters.DEAD_US", "meshcron.core.leader.etcd_voters.SILENT_US")
"""These keep their real values. Scaled, they would take a vote sooner than a fallback begins or leadership moves."""


class BehindFirewalls:
    """Adapts the faults. The hub is not removed or wiped alone: without it, the voters may have no majority."""

    def _is_spare(self, host):
        return host is not self.world.hosts[0] and super()._is_spare(host)

    def _all_hear(self, host, besides):
        """A copy is refused only if it can dial another machine than its original."""
        others = (one for one in self.world.hosts if one.is_up and one not in (host, besides))
        return super()._all_hear(host, besides) and any((besides, one) not in self.world.undiallable for one in others)

    def remove(self, host):
        if host is not self.world.hosts[0]:
            super().remove(host)

    def newcomer(self, host):
        """Add a machine, which may be closed. The closed machines are closed to it too."""
        world, count = self.world, len(self.world.hosts)
        closed = [one for one in world.hosts if firewalls.is_closed(world, one)]
        super().newcomer(host)
        closed += [one for one in world.hosts[count:] if world.random.random() < 0.5]
        firewalls.block(world, firewalls.inbound(world, closed))


class HubFaults(BehindFirewalls, Faults):
    pass


class HubEtcdFaults(BehindFirewalls, EtcdFaults):
    pass


@contextmanager
def _short_times(seed):
    with cluster_seeds.scaled(seed - cluster_seeds.is_long(seed)), pytest.MonkeyPatch.context() as patch:
        for target in VOTE_TIMEOUTS:
            patch.setattr(target, LONG_TIMES_US[target])
        yield


def run_network_seed(seed, *, on_etcd=False, with_faults=True):
    """Run a seed, and return its world. Its first machine is the hub: a voter that all can dial during the faults."""
    rng = seeded_rng(seed, "firewalls")
    layout = firewalls.LAYOUTS[seed % len(firewalls.LAYOUTS)]
    with _short_times(seed):
        world = Cluster(seed, SCALED, on_etcd=on_etcd)
        if cluster_seeds.uses_tcp(seed):
            world.use_tcp()
        world.silent_chance = SILENT_CHANCE
        _form(world, rng)
        _join(world, rng, least=3 if layout == "no hub" else 1)
        _raise_firewalls(world, rng, layout)
        if with_faults:
            _inject_faults(world)
            cluster_seeds.check(world)
    return world


def _form(world, rng):
    """Start the voters on an open network. The hub leads only if it is alone, or has the highest priority."""
    Networks(world)
    priorities = rng.choice(((100,), (50, 100, 200)))
    voters = [world.add(priority=rng.choice(priorities)) for _ in range(rng.choice((1, 3, 3, 3, 3, 5)))]
    founder = voters[min(1, len(voters) - 1)]
    founder.start()
    world.home = led(world, 60).agent.cluster
    for host in voters:
        Faults.start(host)
    voters_are(world, len(voters))
    checks.watch_votes(world)


def _join(world, rng, *, least):
    """Add open workers, closed workers, and closed machines that would like to vote."""
    voters = len(world.hosts)
    is_large = world.seed % LARGE_EVERY == LARGE_EVERY - 1
    closed_chance = rng.choice((0, 0.6, 1))
    closed = []
    for _ in range(rng.choice(LARGE_SIZES) - voters if is_large else rng.randint(least, 3)):
        is_closed = rng.random() < closed_chance
        can_vote = (is_closed or voters == 5) and rng.random() < 0.7
        host = world.add({"role": rng.choice(ROLES)}, can_vote=can_vote, priority=rng.choice((100, 100, 200)))
        closed += [host] * is_closed
    firewalls.block(world, firewalls.inbound(world, closed))
    for host in world.hosts[voters:]:
        host.start()
    voters_are(world, voters)
    world.run_for(FALLBACK_S)


def _raise_firewalls(world, rng, layout):
    """Block more connections, with no other fault."""
    leader = led(world)
    voters = checks.voters_of(world, leader)
    firewalls.block(world, firewalls.draw(world, layout, rng, hub=world.hosts[0], leader=leader, voters=voters))
    if layout == "closed leader":
        _elect_again(world, leader)
    changed_us = world.now_us
    checks.check_reach(world)
    checks.check_rank(world, changed_us)
    with checks.steady_term(world):
        if checks.reaches_all(world, led(world)):
            checks.check_runs_everywhere(world)
        if world.seed % 2:
            checks.check_absences_move_nothing(world, rng)
    assert set(voters) <= set(checks.voters_of(world, led(world))), f"a voter loses its vote\n{world.describe()}"


def _elect_again(world, host):
    """Let a leader that was closed win an election. It lost its term while the fallback had not begun."""
    world.run_for(FALLBACK_S)
    leader = led(world)
    if leader is not host:
        host.give(MessageReceived(leader.node_id, TakeOver(leader.agent.ledger.term)))


def _inject_faults(world):
    """Inject and repair the faults of a cluster seed. The firewalls stay up, except that of the hub."""
    firewalls.unblock(world, firewalls.inbound(world, world.hosts[:1]))
    some_jobs(world, SCHEDULES, deadlines_s=(3, 20, 3600))
    kind = HubEtcdFaults if world.etcd else HubFaults
    faults = kind(world, hosts_max=len(world.hosts) + 2, schedules=SCHEDULES, straggle_us=30 * SECOND_US, scale=SCALE)
    world.crash_chance = world.random.choice((0, 0, 0.0002, 0.001))
    ends_us = world.now_us + TROUBLE_S * SECOND_US
    while world.now_us < ends_us:
        world.run_for(world.random.random() * 2)
        faults.strike()
    faults.end()
    changed_us = world.now_us
    _open_leader_if_needed(world)
    checks.check_reach(world)
    cluster_seeds.quiet(world, faults)
    if _open_leader_if_needed(world) or not checks.all_hear_leader(world):
        assert world.run_until(lambda: checks.all_hear_leader(world), JOIN_S), (
            f"a machine stays out\n{world.describe()}"
        )
        changed_us = world.now_us
    checks.check_rank(world, changed_us)
    with checks.steady_term(world):
        checks.check_runs_everywhere(world)


def _open_leader_if_needed(world):
    """Open the leader's ports, as an operator must if a machine has no way to join. Returns whether that was so.

    On etcd, a closed machine may become the only voter after a wipe, and a new replica must dial the leader itself.
    """
    if world.etcd is None:
        return False
    leader = led(world, LED_S)
    for host in world.hosts:
        is_new_replica = host.uses_etcd and leader.agent.state.member_of(host.node_id) is None
        entrances = [leader] if is_new_replica else [leader, *checks.voters_of(world, leader)]
        if all((host, one) in world.undiallable for one in entrances):
            firewalls.unblock(world, firewalls.inbound(world, [leader]))
            return True
    return False
