"""Restores and recoveries in the simulator, and the check of the writes that a cluster has acknowledged."""

from __future__ import annotations

import copy

from meshcron.core import events
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.formats.ledger_messages import restored_generation
from meshcron.formats.rows import BallotRow, MarkRow
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.log_checks import applied_on
from tests.simulation.scenes import led, voters_are
from tests.simulation.world import Disk


class Site:
    """A cluster with a backup. Each later write adds a job, so a missing job is a lost write."""

    def __init__(self, seed: int, replicas: int, workers: int = 0, *, on_etcd: bool = False) -> None:
        self.world = world = Cluster(seed, on_etcd=on_etcd)
        world.halts = {}
        self.old = [world.add(can_vote=at < replicas) for at in range(replicas + workers)]
        for host in self.old:
            host.keeps_ports = True
            host.start()
        voters_are(world, replicas if on_etcd else replicas - 1 + replicas % 2)
        self._calls: dict[str, str] = {}
        self.write()
        world.run_for(3)
        self.backed_up = self.acknowledged
        self.backup = copy.deepcopy(led(world).disk)
        self.write()
        world.run_for(3)

    def write(self) -> None:
        """Ask the leader of the old cluster, if there is one, to add a job."""
        name = f"job{len(self._calls)}"
        command = commands.PutJob(Job(name=name, schedule="@yearly", command="true"))
        for host in self.old:
            if host.is_up and host.agent.leading and not host.agent.generation:
                self._calls[name] = f"put {name}"
                host.give(events.Proposed(f"put {name}", command))
                return

    @property
    def acknowledged(self) -> set[str]:
        answers = self.world.answers
        return {name for name, call in self._calls.items() if isinstance(answers.get(call), commands.JobResponse)}

    def restore(self, *, clock_ahead_seconds: int = 0, adopted: Disk | None = None) -> Host:
        """Restore the backup, or adopt the disk `adopted`, on a new machine that reaches no other.

        The recovery of a copy, an adoption and a salvage also begin a generation from old data under a new node id.
        """
        host = self.world.add()
        host.keeps_ports, host.uses_etcd = True, False
        host.disk = _restored(adopted or self.backup)
        host.adopted_index = applied_on(adopted) if adopted else 0
        host.recovery = restored_generation(0, self.world.true_wall_us // SECOND_US)
        if clock_ahead_seconds:
            host.turn_clock(clock_ahead_seconds * SECOND_US)
        self.world.split([host])
        host.start()
        return host

    def assert_kept(self, new: Host) -> None:
        """50: the old cluster has every write that it has acknowledged, and knows of the other generation."""
        leader = led(self.world)
        assert not leader.agent.generation, f"50: the old cluster has followed\n{self.world.describe()}"
        lost = self.acknowledged - leader.agent.state.uids.keys()
        assert not lost, f"50: the acknowledged jobs {sorted(lost)} are lost"
        assert [rival.is_unclear for rival in leader.agent.rival_warnings(leader.now())] == [False]
        assert new.name in (self.world.halts or {})
        assert self.backed_up <= {row.name for row in new.disk.load().jobs}, "its data is intact"

    def have_followed(self, new: Host) -> bool:
        """Whether all machines are members of the generation of `new`."""
        members = {member.node_id for member in new.agent.state.members.values()}
        return all(
            host.is_up and host.agent.generation == new.agent.generation and host.node_id in members
            for host in self.world.hosts
        )

    def assert_no_alarm(self) -> None:
        assert (self.world.alarms["recovery_refused"], self.world.halts) == (0, {})


def _restored(backup: Disk) -> Disk:
    """Return a disk with the catalog of `backup`, and no log."""
    disk = copy.deepcopy(backup)
    disk.log, disk.last_index = {}, applied_on(backup)
    disk.ballot, disk.mark = BallotRow(backup.ballot.term, ""), MarkRow(0, 0, 0)
    for table in ("seen", "specs", "standalone", "calls"):
        disk.tables.pop(table, None)
    return disk
