"""A cluster refuses an agent of a release that does not speak its protocol, and the two ledgers never mix."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from meshcron.formats.messages import other_ledger
from meshcron.formats.protocol import UNASKED
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.ledgers import ETCD
from tests.released.releases import OUTDATED, R_8034C91, OldAgent, Release, long_test_with


@pytest.mark.slow
@long_test_with(OUTDATED)
def test_an_agent_with_an_older_protocol_is_refused_and_asked_to_upgrade(
    tmp_path: Path, release: Release, old_build: dict[str, str]
) -> None:
    """An agent of an old release tries to join a cluster that uses a newer protocol. It does not become a member, and
    logs that meshcron must be upgraded on its machine."""
    real = RealCluster(tmp_path / "new", ["one"])
    old = OldAgent(tmp_path / "old", real.key_file, old_build)
    try:
        real.start(voters=1)
        real.leader.add("first")
        assert real.leader.mesh["protocol"] == UNASKED
        old.spawn()
        wait_for(lambda: f"this agent only {release.protocol}; upgrade meshcron on its machine" in old.log, "a refusal")
        assert [one["Name"] for one in real.leader.members] == ["one"]
    finally:
        old.kill()
        real.close()


@pytest.mark.named
@pytest.mark.parametrize("release", [R_8034C91], ids=str, indirect=True)
def test_an_old_agent_and_an_agent_on_etcd_do_not_join_each_other(tmp_path: Path, old_build: dict[str, str]) -> None:
    """An agent of an old release uses the embedded log, and a current agent uses etcd. Each tries to join the other's
    cluster, and is refused."""
    # The old agent does not know about etcd, so it could admit the other agent, or be admitted as a voter.
    real = RealCluster(tmp_path / "new", ["one"], ledger=ETCD)
    new, old = real["one"], OldAgent(tmp_path / "old", real.key_file, old_build)
    try:
        old.start()
        wait_for(lambda: old.leader_name, "the old agent's cluster", FORM_SECONDS)
        new.start("--join", f"127.0.0.1:{old.record['gate_port']}")
        wait_for(lambda: other_ledger("embedded") in new.log, "the refusal of the agent on etcd")
        assert [one["Name"] for one in old.members] == ["old"]
        assert real.etcd is not None
        assert real.etcd.dump() == {}
        old.kill()
        shutil.rmtree(old.directory)
        real.heal(voters=1)
        old.spawn("--join", f"127.0.0.1:{new.record['gate_port']}")
        wait_for(lambda: other_ledger("etcd") in old.log, "the refusal of the old agent")
        assert [one["Name"] for one in new.members] == ["one"]
    finally:
        old.kill()
        real.close()
