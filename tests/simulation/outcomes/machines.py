"""The machines of a cluster story: starts them, causes their faults, and records their outages."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from msgspec.structs import replace

from meshcron.core import effects
from meshcron.core.timing import SLOW
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import HOST_TAG
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.formats.wake import MAC_TAG, interfaces_of
from tests.simulation.cluster import NetworkFaults
from tests.simulation.etcd_faults import run_recover
from tests.simulation.host import Host
from tests.simulation.outcomes.clock import SPEEDUP
from tests.simulation.outcomes.commands import Commands
from tests.simulation.outcomes.record import Outage, Record
from tests.simulation.rooms import Site
from tests.simulation.wake_scenes import OFFICE, Lan

TIMING = replace(SLOW, pause_us=2 * SECOND_US, stable_us=2 * SECOND_US, lost_us=SLOW.lost_us // SPEEDUP)
"""Heartbeats are most of a story's cost, so they are rare."""

CONTAINER = "db"
REBOOT_SECONDS = 8
SHUTDOWN_SECONDS = 5
WAKE_SECONDS = 2
PACKET_LOSS = 0.15


class Machines:
    def __init__(self, site: Site, commands: Commands, record: Record, now: Callable[[], float]) -> None:
        self._site, self._world, self._commands, self._record, self._now = site, site.world, commands, record, now
        self._world.timing = TIMING
        self._open: dict[tuple[str, str], Outage] = {}
        """The current outages, by machine and kind."""
        self._leader: Host | None = None
        self._calm_from = -inf
        commands.passes = lambda host: (host.name, "unready") not in self._open
        for host, (name, options) in zip(self._world.hosts, record.machines.items(), strict=True):
            host.name, host.tags, host.can_vote = name, {"role": options["role"]}, "worker" not in options
            host.boot_start, host.slots = 1, 64
            host.facts = {HOST_TAG: name, MAC_TAG: f"{Lan.mac(host)}@{OFFICE}"}
            host.facts |= {SOMETIMES_OFFLINE: "true"} if "sometimes_offline" in options else {}

    def boot(self, *, has_container_jobs: bool) -> None:
        self._site.boot(self._world.hosts)
        if has_container_jobs:
            self._place_container([one for one in self._world.hosts if "container" in self._record.machines[one.name]])

    @property
    def is_calm(self) -> bool:
        """Whether a request gets a clear response: the cluster has a settled leader, and loses no packets."""
        is_led = self._leader is not None and self._leader is self._effective_leader()
        return is_led and self._now() >= self._calm_from and ("", "losing packets") not in self._open

    def observe(self) -> None:
        """Record whether the cluster has a leader, and which machines are cut off from it."""
        leader = self._effective_leader()
        if leader is None or leader is not self._leader:
            self._set("", "without a leader", is_out=self._leader is not None or leader is None)
            self._calm_from = self._now() + 1
        self._leader = leader
        if leader is not None:
            self._set("", "without a leader", is_out=False)
            for host in self._world.hosts:
                self._set(host.name, "cut off", is_out=(leader, host) in self._world.cuts)

    def see(self, effect: effects.Effect) -> bool:
        """Let a magic packet wake a machine that has `sometimes_offline`. Returns whether the effect was one."""
        if not isinstance(effect, effects.SendMagicPackets):
            return False
        [(mac, _)] = interfaces_of(effect.request.interfaces)
        [host] = (one for one in self._world.hosts if Lan.mac(one) == mac)
        for kind in ("asleep", "off") if SOMETIMES_OFFLINE in host.facts else ():
            if outage := self._open.get((host.name, kind)):
                self._end_later(outage, WAKE_SECONDS, host.resume if kind == "asleep" else partial(self._boot, host))
        return True

    def select(self, target: str) -> list[Host]:
        """Return the machines that the target of a fault stands for."""
        if target == "leader":
            return [self._leader] if self._leader else []
        last = [one.machine for one in self._record.processes if one.job == target][-1:]
        return [one for one in self._world.hosts if {one.name, f"role={one.tags['role']}"} & {target, *last}]

    # Faults. One that finds its machine stopped does nothing.

    def crash(self, seconds: int, target: str) -> None:
        """Kill the agent. Its processes continue."""
        for host in self._running(target):
            self._world.silent_chance = 0
            host.crash()
            self._begin(host.name, "down", seconds, host.start)

    def restart(self, seconds: int, target: str) -> None:
        """Stop the agent as systemd does."""
        for host in self._running(target):
            self._stop(host)
            self._begin(host.name, "stopped cleanly", seconds, lambda: None)
            self._begin(host.name, "down", seconds, host.start)

    def power_cut(self, seconds: int, target: str) -> None:
        for host in self._running(target):
            self._power_off(host, seconds)

    def shut_down(self, seconds: int, target: str) -> None:
        """Power the machine off as systemd does. Its processes get TERM."""
        for host in self._running(target):
            self._world.silent_chance, self._calm_from = 0, self._now() + SHUTDOWN_SECONDS
            host.shut_down()
            self._begin(host.name, "off", seconds, partial(self._boot, host))

    def recover(self, seconds: int) -> None:
        """Kill all agents for this time, and run `meshcron recover` on the last machine."""
        hosts = self._world.hosts
        if not all(self._running(one.name) for one in hosts):
            return
        for host in hosts:
            self.crash(seconds, host.name)
        if self._world.etcd:
            run_recover(self._world, hosts[-1])
        else:
            hosts[-1].recovers = True

    def suspend(self, seconds: int, target: str) -> None:
        for host in self._running(target):
            host.suspend()
            self._begin(host.name, "asleep", seconds, host.resume)

    def partition(self, seconds: int, target: str) -> None:
        """Cut some machines off from the others, unless there is a partition already."""
        if not self._world.cuts:
            self._world.split(self.select(target))
            self._world.later(seconds * SECOND_US, self._world.cuts.clear)

    def lose_packets(self, seconds: int) -> None:
        self._world.weather = NetworkFaults(loss=PACKET_LOSS, duplicate=PACKET_LOSS)
        self._begin("", "losing packets", seconds, lambda: setattr(self._world, "weather", NetworkFaults()))

    def unready(self, seconds: int, target: str) -> None:
        """Let the checks of `only_if` fail."""
        for host in self.select(target):
            self._begin(host.name, "unready", seconds, lambda: None)

    def move_container(self, seconds: int, target: str) -> None:
        """Stop the container, and start it on a machine after this time."""
        hosts = self.select(target)[:1]
        self._place_container([])
        self._world.later(seconds * SECOND_US, lambda: self._place_container(hosts))

    def reboot(self, host: Host) -> None:
        """Do what the command of a job with `reboots` has asked for."""

        def power_off() -> None:
            if outage := self._open.pop((host.name, "down"), None):
                outage.until = self._now()
            if (host.name, "off") not in self._open:
                self._power_off(host, REBOOT_SECONDS)

        def stop() -> None:
            if host.is_up and (host.name, "down") not in self._open:
                self._stop(host)
                self._begin(host.name, "down", REBOOT_SECONDS, host.start)
            host.sleep.later(SECOND_US, power_off)

        self._calm_from = self._now() + 4
        host.sleep.later(SECOND_US // 10, stop)

    def _boot(self, host: Host) -> None:
        """A magic packet that arrives during a shutdown takes effect after it."""
        if host.is_up:
            self._begin(host.name, "off", 1, partial(self._boot, host))
        else:
            host.start()

    def _stop(self, host: Host) -> None:
        self._world.silent_chance, self._calm_from = 0, self._now() + 4
        host.stop()

    def _power_off(self, host: Host, seconds: int) -> None:
        self._world.silent_chance = 1
        self._commands.lose_power(host)
        self._site.power_off([host])
        self._begin(host.name, "off", seconds, host.start)

    def _running(self, target: str) -> list[Host]:
        stopped = {name for name, kind in self._open if kind in ("down", "off", "asleep")}
        return [one for one in self.select(target) if one.name not in stopped]

    def _place_container(self, hosts: list[Host]) -> None:
        for host in self._world.hosts:
            host.containers = [CONTAINER] * (host in hosts)
            self._set(host.name, "without the container", is_out=host not in hosts)

    def _effective_leader(self) -> Host | None:
        """Return the leader if it is awake and reaches a majority of the voters."""
        world, leader = self._world, self._world.leader()
        if leader is None or leader.is_asleep:
            return None
        voters = [world.by_node(one) for one in leader.agent.ledger.voters]
        reached = [one for one in voters if one.is_up and not world.is_cut(leader, one)]
        return leader if 2 * len(reached) > len(voters) else None

    def _set(self, machine: str, kind: str, *, is_out: bool) -> None:
        if is_out and (machine, kind) not in self._open:
            self._open[machine, kind] = Outage(self._now(), machine, inf, kind)
            self._record.outages.append(self._open[machine, kind])
        elif not is_out and (outage := self._open.pop((machine, kind), None)):
            outage.until = self._now()

    def _begin(self, machine: str, kind: str, seconds: int, repair: Callable[[], None]) -> None:
        self._set(machine, kind, is_out=True)
        self._end_later(self._open[machine, kind], seconds, repair)

    def _end_later(self, outage: Outage, seconds: int, repair: Callable[[], None]) -> None:
        def end() -> None:
            if self._open.get((outage.machine, outage.kind)) is outage:
                self._set(outage.machine, outage.kind, is_out=False)
                repair()

        self._world.later(seconds * SECOND_US, end)
