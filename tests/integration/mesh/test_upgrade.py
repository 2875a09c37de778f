"""A rolling upgrade and its rollback, with real agents of two protocol versions in one cluster (fault 48)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import START_SECONDS, wait_for
from tests.integration.mesh.real_cluster import SHORT_TIMERS, MeshAgent, RealCluster, Watch, three_voters
from tests.next_build import NEXT as NEXT_BUILD
from tests.next_build import TOO_OLD

OLD, NEXT = SHORT_TIMERS, "tests.next_build"

NEW_KEYS = ["remark", "signed"]
"""The keys in the table `meta` that only the next build writes."""


@pytest.fixture
def new_cluster(directory: Path) -> Iterator[RealCluster]:
    """A cluster for this test alone, because other tests cannot use it after the upgrade."""
    with three_voters(directory) as real:
        yield real


def new_keys_on(agent: MeshAgent) -> list[str]:
    """The keys of the next build that are in the database of a stopped agent."""
    with sqlite3.connect(agent.directory / "database") as database:
        found = database.execute("SELECT key FROM meta WHERE key IN (?, ?) ORDER BY key", NEW_KEYS)
        return [key for (key,) in found]


def install(cluster: RealCluster, watch: Watch, agent: MeshAgent, module: str) -> None:
    """Restart an agent with another build, and wait until the cluster is healthy again."""
    watch.away(agent)
    assert agent.stop() == 0
    assert module == NEXT or new_keys_on(agent) == []
    agent.module = module
    agent.start()
    cluster.heal()
    watch.back(agent)


def protocols(cluster: RealCluster) -> list[int]:
    return [agent.mesh["protocol"] for agent in cluster.agents]


@pytest.mark.slow
def test_48_a_rolling_upgrade_can_be_undone_until_all_agents_are_upgraded(new_cluster: RealCluster) -> None:
    """Two of three agents are upgraded, and can be downgraded again. Once all three are upgraded, the cluster raises
    its protocol, and the old version refuses to start. No tick is missing or duplicated."""
    watch = Watch(new_cluster, "upgrade")
    watch.begin()
    for module in (NEXT, OLD):
        for agent in new_cluster.agents[:2]:
            install(new_cluster, watch, agent, module)
            assert protocols(new_cluster) == [PROTOCOL] * 3
    for agent in new_cluster.agents:
        assert protocols(new_cluster) == [PROTOCOL] * 3
        install(new_cluster, watch, agent, NEXT)
    wait_for(lambda: protocols(new_cluster) == [NEXT_BUILD.protocol] * 3, "the next protocol")
    watch.wait_for_more(3)

    back = new_cluster.followers[0]
    watch.away(back)
    assert back.stop() == 0
    assert new_keys_on(back) == NEW_KEYS
    back.module = OLD
    log_size = len(back.log)
    back.spawn()
    wait_for(lambda: not back.running, "the old version's end", START_SECONDS)
    line = f"meshcron: {TOO_OLD}: upgrade meshcron on this machine"
    assert back.log[log_size:].startswith(line)
    assert back.log[log_size:].count("\n") == 1
    watch.wait_for_more(2)
    back.module = NEXT
    back.start()
    new_cluster.heal()
    watch.back(back)
    watch.end()
