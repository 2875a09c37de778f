"""`recover` and `restore` on a machine that its cluster has removed."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron import config_loader
from meshcron.formats.invitation_code import parse_code
from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime.invitations import newcomer
from tests.etcd import PREFIX
from tests.integration.agent.real_agent import READY_SECONDS, meshcron, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, three_voters
from tests.integration.mesh.removals import recover_unplugged, remove, run

pytestmark = pytest.mark.slow


@pytest.fixture
def own(directory: Path, ledger: str) -> Iterator[RealCluster]:
    """Three voters that have the job `old`."""
    with three_voters(directory, ledger=ledger) as cluster:
        cluster.leader.add("old")
        wait_for(lambda: all(one.jobs() == ["old"] for one in cluster.agents), "the job")
        wait_for(lambda: all(one.mesh["protocol"] == PROTOCOL for one in cluster.agents), "the newest protocol")
        yield cluster


def exit_code_of_start(agent: MeshAgent, **variables: str) -> int:
    agent.spawn(**variables)
    assert agent.process is not None
    return agent.process.wait(READY_SECONDS)


def quarantined(cluster: RealCluster) -> set[str]:
    return {one.name for one in cluster.agents if any(one.directory.glob("set-aside-*"))}


@pytest.mark.both_ledgers
def test_a_removed_machine_that_was_recovered_stops_until_it_is_invited_again(own: RealCluster) -> None:
    retired = own.followers[0]
    remove(own, retired)
    recover_unplugged(own, retired)
    assert exit_code_of_start(retired) == 1
    assert 'To rejoin, run "meshcron invite" in that cluster' in retired.log
    assert exit_code_of_start(retired, NOTIFY_SOCKET=str(own.directory / "notify")) == 78  # systemd does not restart it
    assert f"delete {retired.directory / 'retired'}" in retired.log
    status = meshcron("status", "--data-dir", retired.directory)
    assert (status.returncode, 'To rejoin, run "meshcron invite"' in status.stderr) == (4, True), status.stderr
    assert (quarantined(own), own.leader.jobs(), own.leader.mesh["generation"]) == (set(), ["newer", "old"], 0)

    code = parse_code(own.leader.call("POST", "/v1/invitations", {})["code"])
    settings = {"data_dir": str(retired.directory), "name": retired.name, "key_file": str(own.key_file)}
    if own.etcd:
        settings["ledger"] = own.etcd.url()
    newcomer.accept(config_loader.load(settings, {}, []), {}, code)
    retired.etcd = own.etcd
    own.heal()
    assert (quarantined(own), retired.jobs()) == ({retired.name}, ["newer", "old"])


@pytest.mark.named
@pytest.mark.both_ledgers
def test_a_removed_machine_replaces_a_cluster_that_is_really_gone(own: RealCluster) -> None:
    retired = own.followers[0]
    remove(own, retired)
    returning = next(one for one in own.followers if one is not retired)
    recover_unplugged(own, retired)
    assert exit_code_of_start(retired) == 1
    own.close()
    (retired.directory / "retired").unlink()
    retired.start()
    returning.start()
    wait_for(lambda: "recovery_refused" in returning.log, "the warning")
    assert (quarantined(own), retired.jobs()) == (set(), ["old"])

    returning.stop()
    shutil.rmtree(returning.directory)
    returning.etcd = None
    own.agents = [retired, returning]
    own.heal(voters=1)
    assert returning.jobs() == ["old"]


@pytest.mark.named
@pytest.mark.both_ledgers
def test_a_cluster_with_a_leader_stops_a_member_that_was_recovered(own: RealCluster) -> None:
    member = own.followers[0]
    member.stop()
    own.leader.add("newer")
    recover_unplugged(own, member)
    assert exit_code_of_start(member) == 1
    assert (quarantined(own), own.leader.jobs()) == (set(), ["newer", "old"])


@pytest.mark.named
@pytest.mark.both_ledgers
def test_the_old_machines_follow_a_restore_on_a_removed_machine(own: RealCluster) -> None:
    retired, file = own.followers[0], own.directory / "backup"
    run(retired, "backup", file)
    remove(own, retired)
    for agent in own.agents[:2]:
        agent.stop()
    (retired.directory / "retired").touch()
    if own.etcd:
        own.etcd.delete(PREFIX)
    run(retired, "restore", file, "--no-mdns", "--yes", *retired.ledger_flags, MESHCRON_KEY_FILE=str(own.key_file))
    retired.start()
    own.heal()
    assert [(one.jobs(), one.mesh["generation"]) for one in own.agents] == [(["old"], 1)] * 3
