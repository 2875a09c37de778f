"""What an agent says of other clusters, and when a refused key is its end."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from structlog.testing import capture_logs

from meshcron.runtime.peers import other_clusters
from meshcron.runtime.peers.other_clusters import OtherClusters
from tests.unit import virtual_time


class Around:
    """In place of the mesh."""

    def __init__(self, *strangers: str, refused: bool = False) -> None:
        self._strangers = strangers
        self._refused = refused

    def strangers(self) -> tuple[str, ...]:
        return self._strangers

    def key_is_refused(self) -> bool:
        return self._refused


def clusters(
    around: Around, *, cluster: str = "", remembers: str = "", members: int = 0, ledger: str = "embedded"
) -> OtherClusters:
    agent = SimpleNamespace(cluster=cluster, remembers=remembers, roster=lambda: (None,) * members)
    agent.known = SimpleNamespace(ledger=ledger)
    return OtherClusters(cast("Any", agent), around, "/etc/meshcron/cluster.key")


def test_only_an_agent_that_is_alone_is_told_of_another_cluster() -> None:
    """With company, two clusters are what somebody wants; without a cluster it is still looking for its own."""
    around = Around("192.0.2.7")
    told = clusters(around, cluster="c", members=1).warning()
    assert "another cluster is on this network (at 192.0.2.7)" in told
    assert "put its key into /etc/meshcron/cluster.key" in told
    assert clusters(around, cluster="c", members=2).warning() == ""
    assert clusters(around).warning() == ""
    assert clusters(around, cluster="c", members=1, ledger="etcd").warning() == ""
    assert clusters(Around(), cluster="c", members=1).warning() == ""


async def ends(one: OtherClusters) -> list[str]:
    """Why it halts within some looks."""
    halted: list[str] = []
    watching = asyncio.create_task(one.watch(halted.append))
    await asyncio.sleep(50 * other_clusters.LOOK_SECONDS)
    watching.cancel()
    return halted


def test_a_refused_key_ends_a_newcomer_alone() -> None:
    """The members of a cluster get a new key one after the other: to them a refusal is nothing that lasts."""
    refused = Around(refused=True)
    (why,) = virtual_time.run(ends(clusters(refused)))
    assert why.startswith("--join: the agent there does not accept the key from /etc/meshcron/cluster.key")
    assert virtual_time.run(ends(clusters(refused, remembers="c"))) == []
    assert virtual_time.run(ends(clusters(refused, cluster="c", members=2))) == []


def test_the_log_tells_of_another_cluster_once() -> None:
    """However long it is there."""
    with capture_logs() as lines:
        assert virtual_time.run(ends(clusters(Around("192.0.2.7"), cluster="c", members=1))) == []
    assert len(lines) == 1
