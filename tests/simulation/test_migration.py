"""A cluster from before the last release: its data is converted, and its agents are refused until their upgrade."""

from __future__ import annotations

from functools import partial

import pytest

from meshcron.core import effects, lineage
from meshcron.core.agent import Agent
from meshcron.formats import entries
from meshcron.formats.protocol import OLDEST
from meshcron.migrations.catalog import MigratingCatalog
from tests.selection import in_ci
from tests.simulation.builds import install
from tests.simulation.cluster import Cluster
from tests.simulation.old_build import OLD, OLD_RULE, OldBuild
from tests.simulation.scenes import at_end, follower, led, put, runs_of, voters_are

THIS_BUILD = partial(Agent, catalog=MigratingCatalog)

both_ledgers = pytest.mark.parametrize("on_etcd", [False, True], ids=["embedded", "etcd"])


def old_cluster(seed, *, on_etcd=False):
    """Three voters and a worker of the old build. The job `every` runs on all of them each second."""
    world = Cluster(seed, on_etcd=on_etcd)
    world.differ, world.halts = True, {}
    for at in range(4):
        host = world.add(can_vote=at < 3)
        host.build = OldBuild
        host.start()
    voters_are(world, 3)
    uid = put(world, "every")
    world.run_for(5)
    assert led(world).agent.state.protocol == OLD
    return world, uid


def voters(world):
    return world.hosts[:3]


def meta_row(host, key):
    return host.disk.load().meta.get(key, "")


def successes(world, uid, host):
    return sum(run.status == "success" and run.node_id == host.node_id for run in runs_of(world, uid))


def starts(world, uid, host):
    """A simulated process fails by chance, so this counts all runs that a host has started."""
    started = {"success", "failed", "running"}
    return sum(run.status in started and run.node_id == host.node_id for run in runs_of(world, uid))


def assert_is_converted(world):
    """Assert that the replicas are equal, that each tick has one record, and that no log has an old entry left."""
    at_end(world)
    for key in (OLD_RULE, lineage.KEY):
        assert len({meta_row(host, key) for host in voters(world)}) == 1, key
    for host in voters(world):
        logged = [entries.decode(row.body) for row in host.disk.log.values()]
        assert host.agent.state.protocol >= OLDEST
        assert not any(isinstance(entry, entries.JobPut) for entry in logged)
    assert max(world.starts.values()) == 1
    assert world.alarms["rows_differ"] == 0


def cold_start(seed, *, on_etcd):
    """Kill the old agents at different moments, and start them on this build at different moments."""
    world, _ = old_cluster(seed, on_etcd=on_etcd)
    node_ids = [host.node_id for host in world.hosts]
    for host in world.random.sample(world.hosts, 4):
        world.run_for(world.random.choice([0.001, 0.02, 0.3, 1, 2.5]) * world.random.random())
        host.crash()
    for host in world.random.sample(world.hosts, 4):
        world.run_for(3 * world.random.random())
        host.build = THIS_BUILD
        host.start()
    world.run_for(5)
    assert_is_converted(world)
    assert [host.node_id for host in world.hosts] == node_ids
    assert (world.halts, world.alarms["refused"]) == ({}, 0)
    assert not any(led(world).agent.shared.descriptions.is_refused(node_id) for node_id in node_ids)
    return world


@both_ledgers
@pytest.mark.parametrize("seed", in_ci(range(4), 0))
def test_agents_that_were_killed_at_different_moments_end_with_the_same_state(seed, on_etcd):
    cold_start(seed, on_etcd=on_etcd)


@pytest.mark.named
@both_ledgers
@pytest.mark.parametrize("seed", range(4, 150))
def test_more_cold_starts_end_with_the_same_state(seed, on_etcd):
    cold_start(seed, on_etcd=on_etcd)


@both_ledgers
def test_a_replica_that_has_applied_old_entries_gets_the_state_of_the_leader(on_etcd):
    """One voter stops early, so it applies the last entries with today's rules. The others had applied them before."""
    world, _ = old_cluster(1, on_etcd=on_etcd)
    behind = follower(world)
    behind.crash()
    world.run_for(3)
    for host in world.hosts:
        if host.is_up:
            host.crash()
    assert len({meta_row(host, OLD_RULE) for host in voters(world)}) > 1
    for host in world.hosts:
        host.build = THIS_BUILD
        host.start()
    world.run_for(5)
    assert_is_converted(world)


def test_a_replica_keeps_its_log_when_a_snapshot_replaces_its_state():
    """The leader may have counted the entries after the snapshot as stored on that replica."""
    world = cold_start(0, on_etcd=False)
    marked, installs = follower(world), []
    first_index = min(marked.disk.log)
    world.tap = lambda host, effect: isinstance(effect, effects.InstallSnapshot) and installs.append((host, effect))
    marked.agent.shared.lineage.mark = "another"
    world.run_for(30)
    assert [(host, effect.keeps_log) for host, effect in installs] == [(marked, True)]
    assert min(marked.disk.log) == first_index
    assert_is_converted(world)


def test_an_upgraded_voter_takes_no_entry_and_no_run_from_an_old_leader():
    world, uid = old_cluster(2)
    upgraded, leader = follower(world), led(world)
    upgraded.crash()
    world.run_for(4)  # the runs that it had accepted are over
    install_stopped(upgraded)
    last_index, runs = upgraded.agent.ledger.last_index, starts(world, uid, leader)
    world.run_for(10)
    launched = len(upgraded.disk.taken)
    world.run_for(10)

    assert (upgraded.agent.ledger.last_index, len(upgraded.disk.taken)) == (last_index, launched)
    assert "is too old for this version; upgrade all machines" in upgraded.agent.refused
    assert upgraded.agent.protocol == OLD
    assert (led(world), world.halts) == (leader, {})
    assert starts(world, uid, leader) >= runs + 18


def install_stopped(host):
    host.build = THIS_BUILD
    host.start()


@both_ledgers
def test_an_old_agent_is_refused_until_its_upgrade(on_etcd):
    """Two voters are upgraded while a voter and the worker run on. The leader knows both, and they rejoin later."""
    world, uid = old_cluster(3, on_etcd=on_etcd)
    old = [follower(world), world.hosts[3]]
    for host in world.hosts:
        if host not in old:
            install(host, THIS_BUILD)
    world.run_for(20)
    if on_etcd and led(world) in old:  # the old voter has taken the leader key
        install(led(world), THIS_BUILD)
        old = old[1:]
        world.run_for(20)

    descriptions = led(world).agent.shared.descriptions
    assert [host for host in world.hosts if descriptions.is_refused(host.node_id)] == sorted(
        old, key=lambda h: h.number
    )
    for host in old:
        assert "upgrade meshcron on" in (host.agent.refused if host.is_up else world.halts[host.name])

    runs = [successes(world, uid, host) for host in old]
    for host in old:
        if host.is_up:
            host.crash()
        install_stopped(host)
    world.run_for(10)
    assert all(successes(world, uid, host) > before for host, before in zip(old, runs, strict=True))
    assert not any(led(world).agent.shared.descriptions.is_refused(host.node_id) for host in world.hosts)
    assert_is_converted(world)


def test_the_leader_learns_of_an_old_worker_that_asks_only_a_follower():
    world, _ = old_cluster(4)
    worker = world.hosts[3]
    for host in world.hosts:
        host.crash()
    for host in voters(world):
        install_stopped(host)
    world.run_for(10)
    leader = led(world)
    world.cuts = {(leader, worker), (worker, leader)}
    assert not leader.agent.shared.descriptions.is_refused(worker.node_id)
    worker.start()
    world.run_for(5)
    assert leader.agent.shared.descriptions.is_refused(worker.node_id)


def test_a_new_agent_forms_no_second_cluster_beside_an_old_one():
    world, _ = old_cluster(5)
    newcomer = world.add()
    install_stopped(newcomer)
    world.run_for(60)
    assert newcomer.agent.cluster == ""
    assert "is too old for this version" in newcomer.agent.refused
