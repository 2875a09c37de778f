"""A real follower that is too far behind the log catches up from a snapshot."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshcron.store.database import read_only
from tests.integration.agent.real_agent import wait_for
from tests.integration.agent.usage import assert_measured, costly, run
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, Watch, until_another_leads

FORGOTTEN_SECONDS = 60.0
"""The timeout for the log to be trimmed. That takes twice 20 entries, and the two watched jobs write several each
second."""

PADDING = "x" * 30_000
JOBS = 20
"""Enough padded jobs that the snapshot has more than one chunk."""


def query_number(agent: MeshAgent, sql: str) -> int:
    """Query one number from the agent's database, whether or not the agent is running."""
    with closing(read_only(agent.directory / "database")) as database:
        (found,) = database.execute(sql).fetchone()
        return int(found or 0)


def first_entry(agent: MeshAgent) -> int:
    """The index of the oldest log entry that the agent can still send."""
    return query_number(agent, "SELECT max(idx) FROM log_base") + 1


def last_entry(agent: MeshAgent) -> int:
    """The index of the agent's last log entry."""
    return max(query_number(agent, "SELECT max(idx) FROM log"), first_entry(agent) - 1)


@pytest.mark.slow
def test_a_follower_that_is_far_behind_catches_up_from_a_snapshot(directory: Path, ledger: str) -> None:
    """A follower is offline for so long that the other replicas discard the log entries that it needs. When it returns,
    it installs a snapshot and has the same jobs as the leader."""
    # The follower must also keep working through a restart and a failover, with no tick missing or duplicated.
    cluster = RealCluster(directory, ["one", "two", "three"], ledger=ledger)
    for agent in cluster.agents:
        agent.module = "tests.integration.mesh.short_logs"
    try:
        cluster.start(voters=3)
        watch = Watch(cluster, "behind")
        watch.begin()
        cluster.leader.add("removed", "echo removed")
        behind, other = cluster.followers
        watch.kill(behind)
        lacks = last_entry(behind) + 1
        for at in range(JOBS):
            cluster.leader.add(f"added-{at}", f": {PADDING}", "@every 1h")
        cluster.leader.call("DELETE", "/v1/jobs/removed")
        alive = [cluster.leader, other]
        wait_for(lambda: min(map(first_entry, alive)) > lacks, "its next entry is forgotten", FORGOTTEN_SECONDS)
        behind.start()
        cluster.heal()
        wait_for(lambda: first_entry(behind) > lacks, "the snapshot is installed")
        wait_for(lambda: sorted(behind.jobs()) == sorted(cluster.leader.jobs()), "the same jobs")
        assert len(behind.jobs()) == JOBS + 2
        watch.back(behind)
        watch.wait_for_more(3)

        watch.kill(behind)
        behind.start()
        cluster.heal()
        watch.back(behind)
        watch.wait_for_more(3)
        leader = cluster.leader
        watch.kill(leader)
        until_another_leads(cluster, leader.name)
        watch.wait_for_more(3)
        cluster.heal()
        watch.back(leader)
        watch.end()
    finally:
        cluster.close()


@pytest.mark.named
def test_a_new_member_gets_the_figures_and_the_warning_of_a_run_from_a_snapshot(directory: Path) -> None:
    with closing(RealCluster(directory, ["one", "two"])) as cluster:
        one, two = cluster.agents
        one.module = two.module = "tests.integration.mesh.short_logs"
        one.start()
        wait_for(lambda: one.leader_name, "a cluster")
        one.add("kept", costly() + "; exit 24", warning_exit_codes=[24])
        kept = run(one, "kept")
        assert_measured(kept)
        result = last_entry(one)
        wait_for(
            lambda: one.add("filler", description=str(last_entry(one))) and first_entry(one) > result,
            "a trimmed log",
            FORGOTTEN_SECONDS,
        )
        cluster.heal(voters=1)
        wait_for(lambda: first_entry(two) > result, "the snapshot is installed")
        assert two.executions("kept") == [kept]
        assert two.call("GET", "/v1/jobs/kept")["health"]["warning_exit_code"] == 24
