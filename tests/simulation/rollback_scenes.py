"""Helpers for the scenarios in which the only voter returns from a snapshot of its disk."""

from __future__ import annotations

import copy
from collections import Counter

from msgspec.structs import replace

from meshcron.core.events import DataChosen
from meshcron.core.members import successor
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import ROLLED_BACK
from tests.simulation.log_checks import LogChecks
from tests.simulation.scenes import OPS, add_receiver, formed_cluster, voters_are

FORGOTTEN_S = 200
"""After this long, a machine has deleted its record of a run, and would accept the same order again."""

EVERY_MINUTE = "0 * * * * *"


class Home:
    """A cluster whose first machine is the only voter. Machine n has the tag at=n."""

    def __init__(self, seed):
        self.world = world = formed_cluster(seed, 1)
        self.voter = world.hosts[0]
        self.starts = []
        """The machine, the job's uid and the scheduled second of each process."""
        self.lasts_us = 1000
        world.conditions.started = self._on_start
        self.voter.keeps_ports = True
        self.voter.crash()
        self.voter.start()
        voters_are(world, 1)
        add_receiver(world, "ops", replace(OPS, on=(*OPS.on, "failure")))

    def _on_start(self, host, execution_id):
        order = host.agent.runner._seen[execution_id].order
        self.starts.append((host.name, order.uid, order.scheduled_wall_us // SECOND_US))
        return 0, self.lasts_us

    def add(self, *, can_vote=True, voters=1):
        """Start another machine, and wait until the cluster has that many voters."""
        host = self.world.add({"role": "web", "at": str(len(self.world.hosts))}, can_vote=can_vote)
        host.keeps_ports = True
        host.start()
        voters_are(self.world, voters)
        self.world.run_for(3)
        return host

    def take_snapshot(self):
        self._snapshot = copy.deepcopy(self.voter.disk), self.voter.starts_taken

    def restart_voter(self, times):
        for _ in range(times):
            self.voter.crash()
            self.voter.start()
            self.world.run_for(3)

    def roll_back(self, *, is_followed=True):
        """Return to the snapshot, which includes the number of the agent's starts. It names no successor, and a user
        runs `recover --rejoin` on each replica that keeps newer data. rollback_seeds.py has the other outcomes.

        The logs now contradict each other, so the simulator ignores those that are going to be given up: the voter's,
        or, if it `is_followed`, all others.
        """
        world = self.world
        self.voter.crash()
        self.voter.processes.clear()
        world.run_for(5)
        lost = {host.node_id for host in world.hosts if (host is self.voter) != is_followed}
        if is_followed:
            world.forget_entries()
            for host in world.hosts:
                host.disk.may_forget_term = True

        def watch(host):
            world.intended.update(host.agent.state.open)
            if host.node_id not in lost:
                LogChecks.watch(world.log_checks, host)

        world.log_checks.watch = watch
        world.log_checks.check_samples = lambda: None
        world.voter_rolled_back = self.voter is world.hosts[0]
        disk, self.voter.starts_taken = self._snapshot
        disk.tables["meta"].pop(successor.KEY, None)
        self.voter.roll_back(disk)
        self._rejoin_keepers()

    def _rejoin_keepers(self):
        for host in self.world.hosts:
            if host.is_up and host.agent.keeps_newer_data:
                host.give(DataChosen("rejoin"))
        self.world.later(SECOND_US // 10, self._rejoin_keepers)

    def repeated(self):
        """The starts of a scheduled time that a machine has run before."""
        return [start for start, count in Counter(self.starts).items() if count > 1]

    def ticks_on(self, host):
        return sorted(second for name, _, second in self.starts if name == host.name)

    def is_running_on(self, host):
        """Whether a machine has started the run of the last full minute."""
        return self.ticks_on(host)[-1] == self.world.true_wall_us // SECOND_US // 60 * 60

    def alerts(self):
        """The text of each notification of the voter about a rollback."""
        notices = (notice for message in self.world.notified for notice in message.notices)
        return [notice.reason for notice in notices if notice.status == ROLLED_BACK and "--rejoin" not in notice.reason]
