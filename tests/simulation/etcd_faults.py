"""The faults of a seed on etcd: all faults of faults.py, and those of etcd itself."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.domain.constants import SECOND_US
from meshcron.formats import entries
from meshcron.formats.etcd_values import MOVED, RECOVERING, Head
from meshcron.formats.ledger_messages import next_generation
from tests.simulation.cluster import Cluster
from tests.simulation.etcd import Conditions, Etcd, Keys
from tests.simulation.faults import Faults
from tests.simulation.host import Host
from tests.simulation.log_checks import applied_on
from tests.simulation.world import Disk

CLOSED_S = 25
"""How long a restored etcd may stay open: a request takes up to 10 s, and each voter reads the head every 10 s."""

RECOVERED_S = 60
"""How long a recovery may take, although the agent may crash meanwhile."""

RIGHT_CLOCK_US = 28 * SECOND_US
"""A clock within this distance of etcd's is certainly accepted. The limit is 30 s, and etcd's time is rounded."""


def etcd_of(world: Cluster) -> Etcd:
    """The etcd of a cluster that has one."""
    assert world.etcd is not None
    return world.etcd


def stop_replicas(world: Cluster) -> list[Host]:
    """Stop every agent that has the setting `ledger`, and return their hosts."""
    replicas = [host for host in world.hosts if host.uses_etcd]
    for host in replicas:
        Faults.crash(host)
    return replicas


def close_head(world: Cluster, host: Host, why: str) -> Head:
    """Close the head from a host, as `meshcron recover` does once all replicas are stopped. Returns the old head."""
    etcd = etcd_of(world)
    assert world.run_until(lambda: etcd.leader is None, 20), "the key `leader` outlives its owner"
    head = etcd.head or Head(cluster=host.disk.mark.cluster)
    etcd.commit({"head": replace(head, closed=why, sequence=head.sequence + 1)})
    return head


def run_recover(world: Cluster, host: Host, *, to_embedded: bool = False) -> None:
    """Do what `meshcron recover` does on a stopped agent (meshcron/runtime/recovery/on_etcd.py)."""
    head = close_head(world, host, MOVED if to_embedded else RECOVERING)
    if not applied_on(host.disk):
        _load_from_etcd(etcd_of(world), host.disk)
    host.recovery = next_generation(max(head.generation, host.disk.mark.generation), host.node_id)


def _load_from_etcd(etcd: Etcd, disk: Disk) -> None:
    """Apply etcd's log to an empty disk. The log must be complete, without a snapshot."""
    catalog = Catalog(State.load(disk.load()))
    for batch in etcd.batches_after(0):
        for row in batch:
            _, rows = catalog.apply(Committed(row.index, row.term, row.crc, entries.decode(row.body)))
            disk.write((row, *rows))


class EtcdFaults(Faults):
    """The faults of one seed on etcd. Any disk may be lost, because etcd has every committed entry."""

    _backup: Keys | None = None

    def kinds(self) -> dict[Callable[[Host], None], int]:
        return super().kinds() | {
            self.wipe: 3,
            self.wipe_all: 2,
            self.conditions: 7,
            self.cut_off: 4,
            self.reconnect: 4,
            self.outage: 3,
            self.end_lease: 4,
            self.quota: 2,
            self.back_up: 5,
            self.restore: 4,
        }

    @property
    def etcd(self) -> Etcd:
        return etcd_of(self.world)

    def _is_spare(self, host: Host) -> bool:
        return not self.leaving()

    def _all_hear(self, host: Host, besides: Host) -> bool:
        """A machine whose address has just changed still counts as heard, but its next heartbeats do not arrive."""
        others = [one for one in self.world.hosts if one.is_up and one not in (host, besides)]
        return super()._all_hear(host, besides) and all(one.connections.reaches(host) for one in others)

    def wipe_all(self, _host: Host) -> None:
        """Replace the disks of all replicas at once, and sometimes those of the workers too."""
        if self.leaving():
            return
        self.world.happened["all disks wiped"] += 1
        with_workers = self.etcd.random.random() < 0.5
        lost = [host for host in self.world.hosts if host.uses_etcd or with_workers]
        for host in lost:
            self._lose(host)
        for host in lost:
            host.start()

    def turn_all_clocks(self, step_us: int) -> None:
        """Step all clocks, including that of etcd, which uses the same time server."""
        super().turn_all_clocks(step_us)
        self.etcd.clock_shift_us += step_us

    def end(self) -> None:
        """Repair all faults. An agent whose clock is unconfirmed does not take over, and asks the operator to set the
        clock. So correct one clock, but only if no replica's clock agrees with etcd's."""
        etcd_wall_us = self.world.true_wall_us + self.etcd.clock_shift_us
        skews_us = {host: host.now().wall_us - etcd_wall_us for host in self.world.hosts if host.uses_etcd}
        if self.world.leader() is None and all(abs(skew_us) > RIGHT_CLOCK_US for skew_us in skews_us.values()):
            host, skew_us = next(iter(skews_us.items()))
            host.turn_clock(-skew_us)
        super().end()

    def conditions(self, _host: Host) -> None:
        """Draw each fault of the link to etcd independently of the others."""
        rng = self.etcd.random
        self.etcd.conditions = Conditions(
            lost_request=rng.choice((0.0, 0.0, 0.2)),
            lost_response=rng.choice((0.0, 0.0, 0.2)),
            late_request=rng.choice((0.0, 0.0, 0.1)),
            late_us=rng.choice((2 * SECOND_US, self.straggle_us)),
            delay_us=rng.choice((Conditions().delay_us, Conditions().delay_us, (5_000, 300_000))),
            lease_overrun_us=rng.choice((0, 0, 4 * SECOND_US)),
        )

    def cut_off(self, host: Host) -> None:
        """Disconnect a machine, often the leader, from etcd. It still reaches the other agents."""
        self.etcd.cut_off.add(self.etcd.random.choice((host, self.world.leader() or host)))

    def reconnect(self, _host: Host) -> None:
        self.etcd.cut_off.clear()

    def outage(self, _host: Host) -> None:
        """Stop etcd for the duration of an etcd election, or for longer than the client retries a request."""
        self.etcd.stop()
        self.world.later(self.etcd.random.choice((1_200_000, 3 * SECOND_US, 12 * SECOND_US)), self.etcd.start)

    def end_lease(self, _host: Host) -> None:
        """Revoke the leader's lease before it expires."""
        self.world.happened["lease ended early"] += self.etcd.leader is not None
        self.etcd.revoke(self.etcd.keys.leader_lease)

    def quota(self, _host: Host) -> None:
        self.etcd.fill_quota()
        self.world.later(self.etcd.random.choice((SECOND_US, 5 * SECOND_US, 12 * SECOND_US)), self.etcd.free_quota)

    def back_up(self, _host: Host) -> None:
        self._backup = self.etcd.backup()

    def restore(self, _host: Host) -> None:
        """Restore etcd from the last backup. An agent must close the head. An operator then recovers the cluster.

        This happens only if every replica has applied more than the backup contains. An agent that knows of nothing
        newer cannot notice the restore, which is a documented limit.
        """
        world, etcd, backup = self.world, self.etcd, self._backup
        old = backup.values.get("head") if backup else None
        replicas = [host for host in world.hosts if host.uses_etcd]
        if backup is None or not isinstance(old, Head) or self.leaving():
            return
        if any(host.disk.mark.generation != old.generation or applied_on(host.disk) <= old.index for host in replicas):
            return
        world.happened["etcd restored"] += 1
        crash_chance, world.crash_chance = world.crash_chance, 0.0
        etcd.heal()
        etcd.restore(backup)
        for host in replicas:
            host.resume()
            host.wake_up()
            self.start(host)

        def is_closed() -> bool:
            if not any(host.is_up for host in replicas):  # their shutdown had begun before the restore
                self.start(replicas[0])
            return bool(etcd.head and etcd.head.closed)

        assert world.run_until(is_closed, CLOSED_S), f"nobody notices that etcd was restored\n{world.describe()}"
        world.crash_chance = crash_chance
        self._recover(max(stop_replicas(world), key=lambda host: (applied_on(host.disk), host.disk.last_index)))

    def _recover(self, newest: Host) -> None:
        world = self.world
        run_recover(world, newest)

        def is_recovered() -> bool:
            self.start(newest)
            return newest.is_up and newest.agent.leading

        assert world.run_until(is_recovered, RECOVERED_S), f"the recovery does not end\n{world.describe()}"
        for host in world.hosts:
            self.start(host)
