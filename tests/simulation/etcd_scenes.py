"""Helpers for the scenarios on etcd: they build a cluster, list its members, and wipe disks."""

from __future__ import annotations

from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import voters_are


def on_etcd(seed: int, hosts: int = 3, *, has_mdns: bool = False) -> Cluster:
    """A cluster on etcd in which every host is a voter. Host n has the tag at=n."""
    world = Cluster(seed, on_etcd=True)
    for at in range(hosts):
        host = world.add({"at": str(at)})
        host.has_mdns, host.keeps_ports = has_mdns, True
        host.start()
    voters_are(world, hosts, seconds=8)
    return world


def wipe(*hosts: Host) -> None:
    """Kill the agents together, and restart them with empty disks."""
    for host in hosts:
        host.crash()
        host.wipe()
    for host in hosts:
        host.start()


def members(world: Cluster) -> dict[str, str]:
    """The node ids of the members by name, as the leader knows them."""
    leader = world.leader()
    return {one.name: one.node_id for one in leader.agent.state.members.values()} if leader else {}


def members_become(world: Cluster, hosts: list[Host], seconds: float) -> None:
    """Wait until exactly these hosts are members under their own names, and all follow the leader."""

    def is_complete() -> bool:
        leader = world.leader()
        has_all = members(world) == {host.name: host.node_id for host in hosts}
        return leader is not None and has_all and all(host.agent.leader == leader.node_id for host in hosts)

    assert world.run_until(is_complete, seconds), f"the members are {sorted(members(world))}\n{world.describe()}"
