"""Runs one room seed: a site of 9 to 30 machines whose rooms go off and on together. rooms.py has the checks."""

from __future__ import annotations

from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster import NetworkFaults, seeded_rng
from tests.simulation.rooms import KINDS, Site, short_times

ROOMS_EVERY = 10
"""`scripts/seeds` runs a room seed beside one cluster seed in this many."""

SERVERS = (1, 3, 1, 5, 1, 3, 2)
SIZES = (9, 10, 12, 12, 14, 16, 20, 30)
LOSSES = (0, 0, 0.05, 0.2)
"""The possible shares of lost packets while rooms go off and on. The network is repaired before each check."""

EVENINGS = 3


def run_room_seed(seed, *, on_etcd=False):
    """Run a seed, and return its world. Every fifth is on etcd, or with `on_etcd` every one."""
    rng = seeded_rng(seed, "rooms")
    servers, kind = SERVERS[seed % len(SERVERS)], KINDS[seed % len(KINDS)]
    on_etcd = on_etcd or seed % 5 == 0
    with short_times():
        site = Site(seed, servers, rng.choice(SIZES) - servers, kind, on_etcd=on_etcd)
        if seed % 3 == 0:
            site.world.use_tcp()
        _boot(site, rng)
        rooms, twins = _rooms(site, rng, has_twin=seed % 3 == 1)
        reimages = rng.random() < 0.6
        for evening in range(EVENINGS):
            site.world.weather = NetworkFaults(loss=rng.choice(LOSSES))
            for room in rooms:
                if rng.random() < 0.6:
                    site.power_off(room)
                else:
                    site.power_on([one for one in room if one in twins], is_empty=True)
                    site.power_on(room, is_empty=reimages and rng.random() < 0.5)
            _switch_servers(site, rng)
            site.run_for(rng.choice((0, 3)))
            site.settle()
            _add_jobs(site, evening)
        site.power_on(site.servers)
        site.power_on(twins, is_empty=True)
        site.power_on(site.pcs, is_empty=reimages)
        site.settle()
    return site.world


def _boot(site, rng):
    """Start the servers first, last or anywhere. PCs that can form a cluster may get its first job without them."""
    order = rng.choice(("first", "last", "any"))
    if order == "last" and site.pcs[0].can_vote:
        site.boot(site.pcs)
        site.run_for(rng.choice((0, 8)))
        site.boot(site.servers)
    else:
        hosts = {"first": site.servers + site.pcs, "last": site.pcs + site.servers}
        site.boot(hosts.get(order) or rng.sample(site.world.hosts, len(site.world.hosts)))
    site.settle()


def _rooms(site, rng, *, has_twin):
    """Return rooms of one, two and more PCs, and two PCs of equal name in different rooms, if any.

    These two lose their data at each boot. Otherwise one would be evicted until an operator renames it.
    """
    pcs = rng.sample(site.pcs, len(site.pcs))
    half = max(4, len(pcs) // 2 + 1)
    rooms, twins = [pcs[:1], pcs[1:3], pcs[3:half], pcs[half:]], []
    if has_twin:
        twins = [pcs[0], site.add_pc()]
        twins[1].name, twins[1].keeps_ports = twins[0].name, True
        rooms[1].append(twins[1])
    return rooms, twins


def _switch_servers(site, rng):
    """Sometimes cut the power of as many servers as the ledger can spare, or of all for a moment."""
    chance, servers = rng.random(), site.servers
    if chance < 0.3:
        site.power_on(servers)
        spare = len(servers) - 1 if site.world.etcd else (len(servers) - 1) // 2
        site.power_off(rng.sample(servers, spare))
    elif chance < 0.5:
        site.power_off(servers)
        site.power_on(servers)


def _add_jobs(site, evening):
    """Add jobs that wait for each PC, give up on it after seconds, or need any one. Then let them become due."""
    site.add_once(f"update-{evening}")
    site.add_once(f"brief-{evening}", start_deadline_us=5 * SECOND_US)
    site.add_once(f"any-{evening}", {"role": "pc:1"})
    site.run_for(4)
