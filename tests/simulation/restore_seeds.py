"""Seeds in which older data is restored or recovered, beside a live cluster that is cut off or after its loss.

A cluster that had a leader at that time must keep every write that it has acknowledged, whatever happens before the two
meet. A cluster that had none must follow, without an alarm.
"""

from __future__ import annotations

import random
from collections import Counter

from meshcron.core.members.continuity import ELECTION_US
from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster import Cluster, NetworkFaults, seeded_rng
from tests.simulation.host import Host
from tests.simulation.restore_scenes import Site
from tests.simulation.scenes import led, recover

RESTORES_EVERY = 5
"""One in this many cluster seeds includes such a seed."""

MEET_SECONDS = 90

KINDS = {
    (False, True): "restores: a live cluster refused a backup",
    (False, False): "restores: a lost cluster followed a backup",
    (True, True): "restores: a live cluster refused a recovered member",
    (True, False): "restores: a lost cluster followed a recovered member",
}
"""The kinds of seeds, by whether a member is recovered, and whether its cluster has a leader."""


def run_restore_seed(seed: int, outcomes: Counter[str], *, on_etcd: bool = False) -> Cluster:
    """Run and check one seed. `outcomes` counts its kind."""
    rng = seeded_rng(seed, "restore")
    site = Site(seed, rng.choice((1, 2, 3, 3, 4)), rng.choice((0, 0, 1)), on_etcd=on_etcd)
    world = site.world
    world.silent_chance = 0.5
    world.weather = NetworkFaults(loss=rng.choice((0, 0, 0.02)), duplicate=0.02)
    if rng.random() < 0.3:
        _restart_all(site, rng)  # an ordinary power cut
    followers = [host for host in site.old if host.can_vote and host is not led(world)]
    member = rng.choice(followers) if followers and rng.random() < 0.4 else None
    is_live = rng.random() < 0.6
    outcomes[KINDS[member is not None, is_live]] += 1
    (_beside_live_cluster if is_live else _after_loss)(site, member, rng)
    return world


def _recover(site: Site, member: Host) -> Host:
    site.old.remove(member)
    member.uses_etcd = False
    recover(member)
    return member


def _beside_live_cluster(site: Site, member: Host | None, rng: random.Random) -> None:
    world = site.world
    absent = None
    if member:
        world.split([member])
    elif len(led(world).agent.ledger.voters) > 1 and rng.random() < 0.5:
        absent = rng.choice([host for host in site.old if host.can_vote])  # only the others can tell it what happened
        absent.crash()
    world.run_for(rng.uniform(12, 20))
    led(world)
    new = _recover(site, member) if member else site.restore(clock_ahead_seconds=rng.choice((0, 0, -7200, 7200)))
    world.run_for(3)
    site.write()
    world.run_for(2)
    if absent:
        absent.start()
        world.run_for(5)
    is_clock_right = abs(new.wall_shift_us) < SECOND_US
    for _ in range(rng.randrange(4)):
        site.write()
        world.run_for(rng.uniform(0, 3))
        if rng.random() < 0.5 and is_clock_right:
            _restart_all(site, rng)
        else:
            _restart(rng.choice([new, *site.old]) if is_clock_right else new, rng)
    world.heal()
    for _ in range(3):
        site.write()
        world.run_for(1)
    assert world.run_until(lambda: not new.is_up, MEET_SECONDS), f"50: the older data still runs\n{world.describe()}"
    world.run_for(5)
    site.assert_kept(new)


def _after_loss(site: Site, member: Host | None, rng: random.Random) -> None:
    world = site.world
    voters = led(world).agent.ledger.voters
    lost = [host for host in site.old if host.node_id in voters and host is not member]
    if len(lost) > 2 and world.etcd is None:
        del lost[rng.randrange(len(lost))]  # a survivor without a majority
    for host in lost:
        rng.choice((host.crash, host.stop))()
    lost_wall_us = world.true_wall_us
    world.run_for(rng.uniform(4, 30))
    if world.leader() is not None:  # on etcd, the member leads until it is recovered
        lost_wall_us = world.true_wall_us
    new = _recover(site, member) if member else site.restore()
    world.split([new])
    world.run_for(rng.uniform(0.5, 10))
    if rng.random() < 0.3:
        _restart(new, rng)
    if rng.random() < 0.5:
        world.heal()
        world.run_for(5)
    if any(host.is_up for host in site.old):  # a survivor takes a shorter outage for a failover, and keeps its data
        world.run_for(max(0, lost_wall_us + ELECTION_US - world.true_wall_us) / SECOND_US)
    for host in lost:
        host.start()
    world.run_for(rng.uniform(0, 15))  # while they are cut off, the old machines elect a leader
    world.heal()
    if world.etcd is None:
        assert world.run_until(lambda: site.have_followed(new), MEET_SECONDS), world.describe()
    else:  # the old replicas still have the setting `ledger`, and so cannot join
        replicas = sum(host.can_vote for host in site.old)
        assert world.run_until(lambda: world.alarms["outlived"] >= replicas, MEET_SECONDS), world.describe()
    assert site.backed_up <= new.agent.state.uids.keys()
    site.assert_no_alarm()


def _restart(host: Host, rng: random.Random) -> None:
    host.crash()
    host.world.run_for(rng.uniform(0, 5))
    host.start()
    host.world.run_for(5)


def _restart_all(site: Site, rng: random.Random) -> None:
    """Stop the old machines, or cut their power, and start them again."""
    for host in site.old:
        rng.choice((host.crash, host.stop))()
    site.world.run_for(rng.uniform(4, 40))
    for host in site.old:
        host.start()
    site.world.run_for(12)
