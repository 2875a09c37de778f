"""A simulated LAN whose machines can be woken."""

from __future__ import annotations

from contextlib import contextmanager
from datetime import UTC, datetime
from string import digits

from meshcron.core import effects
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.formats.wake import MAC_TAG, interfaces_of
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import ask, changed, led, voters_are

OFFICE, CELLAR = "192.0.2.0/24", "198.51.100.0/24"


@contextmanager
def short_times():
    waker = "meshcron.core.leader.wake.waker"
    with (
        changed("meshcron.core.leader.wake.demands.AHEAD_US", 8 * SECOND_US),
        changed(f"{waker}.OFFLINE_US", 3 * SECOND_US),
        changed("meshcron.core.leader.wake.woken.POWER_ON_US", 6 * SECOND_US),
        changed(f"{waker}.REPEAT_MIN_US", 2 * SECOND_US),
        changed(f"{waker}.REPEAT_MAX_US", 7 * SECOND_US),
    ):
        yield


class Lan:
    """Voters in the office, and workers on the given networks. A card hears the broadcasts of its own network only."""

    def __init__(self, voters=1, *, on_etcd=False, idle_after=0, sleeps=False, **workers):
        world = self.world = Cluster(1, on_etcd=on_etcd)
        self.networks = {world.add({"role": "server"}): OFFICE for _ in range(voters)}
        for name, network in workers.items():
            host = world.add({"role": name.rstrip(digits)}, can_vote=False)
            host.name, self.networks[host] = name, network
            host.idle_after_us = idle_after * SECOND_US
        for host, network in self.networks.items():
            host.facts = {MAC_TAG: f"{self.mac(host)}@{network}"} if network else {}
            host.facts |= {SOMETIMES_OFFLINE: "true"} if sleeps and not host.can_vote else {}
            host.start()
        voters_are(world, voters)
        world.lasts_us, world.tap = SECOND_US // 2, self._tap
        self.workers = world.hosts[voters:]
        self.asleep = {}
        """The machines that react to a packet, with how long they take to power on."""
        self.packets = []
        """The time, the sender and the target of each magic packet."""
        self.woken = []
        """The job and its MESHCRON_WOKEN at each start of a command."""
        self.idled = []
        """The time and the host of each run of `when_idle`."""
        response = ask(world, commands.WakeMember(led(world).name))
        assert isinstance(response, commands.WakeResponse), response
        world.run_for(1.5)

    @staticmethod
    def mac(host):
        return f"02:00:00:00:00:{host.number:02x}"

    @property
    def targets(self):
        return {target.name for _, _, target in self.packets}

    def power_off(self, *hosts, wakes_in=1.0, wait=4):
        for host in hosts:
            host.crash()
            if wakes_in is not None:
                self.asleep[host] = int(wakes_in * SECOND_US)
        self.world.run_for(wait)

    def suspend(self, *hosts, wakes_in=1.0, wait=5):
        for host in hosts:
            host.suspend()
            if wakes_in is not None:
                self.asleep[host] = int(wakes_in * SECOND_US)
        self.world.run_for(wait)

    def power_on(self, host):
        """Resume a suspended machine. Otherwise boot it now, and start its agent a second later."""
        if host.is_asleep:
            host.resume()
            return
        host.booted_boot_us = host.now().boot_us
        self.world.later(SECOND_US, host.start)

    def _tap(self, host, effect):
        if isinstance(effect, effects.StartProcess):
            self.woken.append((effect.launch.env["MESHCRON_JOB"], effect.launch.env.get("MESHCRON_WOKEN")))
        if isinstance(effect, effects.RunWhenIdle):
            self.idled.append((self.world.now_us, host))
            return True
        if not isinstance(effect, effects.SendMagicPackets):
            return False
        [(mac, network)] = interfaces_of(effect.request.interfaces)
        assert str(network) == self.networks[host], f"{host.name} is not on {network}"
        [target] = (one for one in self.networks if self.mac(one) == mac)
        self.packets.append((self.world.now_us, host, target))
        if target in self.asleep:
            self.world.later(self.asleep.pop(target), lambda: self.power_on(target))
        return True

    def at(self, seconds):
        """Return a schedule with a single tick, `seconds` from now."""
        return f"@at {datetime.fromtimestamp(self.world.true_wall_us // SECOND_US + seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"
