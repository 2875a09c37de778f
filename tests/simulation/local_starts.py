"""The invariants of standalone jobs, whose machines start them without an order. A start has no record at first."""

from __future__ import annotations

from typing import TYPE_CHECKING

from meshcron.domain.model import Execution, Status

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster, Host


def is_of_a_holder(execution: Execution) -> bool:
    """Whether it is an attempt of a run that a machine has started itself."""
    return "-s" in execution.run_id


class LocalStarts:
    """Follows the holders and what they start."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self._granted: set[tuple[int, str, int]] = set()
        """The uid, the node id and the grant of each committed holder."""
        self.uids: set[int] = set()
        """The jobs that are or were standalone. Their ticks have a record for each machine."""

    def committed(self, state) -> None:
        self.uids |= state.holders.jobs
        for holders in state.holders.by_job.values():
            self._granted.update((one.uid, one.node_id, one.grant) for one in holders.values() if one.grant)

    def decided(self, host: Host) -> None:
        """8: the starts that an agent has just decided belong to committed holders. They then count as ordered."""
        world = self._world
        for hold in host.agent.standalone.holds.values():
            for id_ in sorted(hold.mark.running.keys() - world.intended):
                order = host.agent.runner._seen[id_].order
                is_granted = (order.uid, host.node_id, hold.mark.grant) in self._granted
                assert is_granted, f"8: {host.name} starts {order.run_id} and is no committed holder"
                world.intended.add(id_)
                world.ordered[id_] = len(world.ordered)
                if hold.state.job.concurrency == "forbid":
                    world.alone.add(id_)
                world.told[id_] = Execution(
                    id=id_,
                    uid=order.uid,
                    run_id=order.run_id,
                    index=0,
                    revision=order.revision,
                    attempt=1,
                    trigger="catch_up" if hold.mark.running[id_].is_catch_up else "schedule",
                    scheduled_wall_us=order.scheduled_wall_us,
                    due_cluster_us=0,
                    start_by_cluster_us=0,
                    node_id=host.node_id,
                    agent=host.name,
                    status=Status.RUNNING,
                )
