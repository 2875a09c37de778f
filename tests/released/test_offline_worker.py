"""A server is upgraded while a worker of the last release is off. The worker is not locked out.

The upgrade is to `tests.next_build`, whose protocol is always newer than that of the release. CI has these cases
in `simulation/test_offline_upgrades.py` and `integration/notify/test_setup.py`, without the release.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.ledgers import EMBEDDED, ETCD
from tests.next_build import NEXT
from tests.released.releases import LAST_RELEASE, OldAgent

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

WORKER = ("--voter", "never", "--sometimes-offline")

HELD_BACK = "new features are unavailable until meshcron is upgraded on nas (offline)"
REFUSED = "the cluster has refused nas, because its version of meshcron is too old"
REMOVAL = "or remove a machine that is permanently gone: meshcron members rm nas"
REMEDY = f"start and upgrade nas, {REMOVAL}"


@pytest.fixture
def ledger_kind() -> str:
    return EMBEDDED


@pytest.fixture
def home(tmp_path: Path, old_build: dict[str, str], ledger_kind: str) -> Iterator[RealCluster]:
    """A server and a worker of the release have a job. The worker is stopped, and then the server is upgraded."""
    with closing(RealCluster(tmp_path / "home", ["server", "nas"], ledger=ledger_kind)) as real:
        server = OldAgent(real["server"].directory, real.key_file, old_build)
        nas = OldAgent(real["nas"].directory, real.key_file, old_build, *WORKER)
        server.etcd, real.agents = real.etcd, [server, nas]
        for old in real.agents:
            old.spawn()  # `start` would not wait long enough for a busy machine to compile the sources
        real.heal(1, FORM_SECONDS)
        server.add("backup", tags={"meshcron.host": "nas"})
        wait_for(lambda: server.mesh["protocol"] == LAST_RELEASE.protocol, "the protocol of the release")
        assert nas.stop() == 0
        upgrade(real, "server")
        wait_for(lambda: real["server"].leader_name, "a leader", FORM_SECONDS)
        yield real


def upgrade(home: RealCluster, name: str) -> None:
    """Start the next build on the data of an agent. As leader, it raises the protocol as soon as it may."""
    old = home[name]
    if old.running:
        assert old.stop() == 0
    new = MeshAgent(old.directory, home.key_file, *old.flags, etcd=home.etcd)
    new.module = "tests.next_build"
    home.agents[home.agents.index(old)] = new
    new.start()


def status(agent: MeshAgent) -> str:
    done = meshcron("status", "--data-dir", agent.directory)
    return done.stdout + done.stderr


def version_warnings(agent: MeshAgent) -> list[str]:
    """Another warning may concern the clusters of parallel tests."""
    return [text for text in agent.mesh["warnings"] if "members rm" in text or "and restart it" in text]


def complaints(agent: MeshAgent, *checks: str) -> list[tuple[str, ...]]:
    """The warnings and problems that these checks of `doctor` find."""
    findings = json.loads(meshcron("doctor", "--json", "--data-dir", agent.directory).stdout)["findings"]
    return [
        tuple(one.values()) for one in findings if one["check"] in checks and one["status"] in {"warning", "problem"}
    ]


def run_backup(home: RealCluster) -> None:
    cli("run", "backup", "--wait", "--data-dir", home["server"].directory)


@pytest.mark.parametrize("ledger_kind", [EMBEDDED, pytest.param(ETCD, marks=pytest.mark.named)])
def test_the_offline_worker_holds_the_protocol_back_and_is_refused_only_after_its_upgrade(home: RealCluster) -> None:
    """It returns with the release, is upgraded, goes back too late, and is upgraded again."""
    server, old = home["server"], home["nas"]
    assert f"{HELD_BACK}. Try: {REMEDY}" in status(server)
    assert complaints(server, "versions", "ports") == [("versions", "warning", HELD_BACK, REMEDY)]
    home.heal()
    run_backup(home)
    assert server.mesh["protocol"] == LAST_RELEASE.protocol

    upgrade(home, "nas")
    wait_for(lambda: server.mesh["protocol"] == NEXT.protocol, "the newest protocol", FORM_SECONDS)
    assert version_warnings(server) == []

    assert home["nas"].stop() == 0
    home.agents[1] = old
    old.spawn()
    wait_for(lambda: [one for one in server.members if one["refused"]], "the refusal", FORM_SECONDS)
    shown = status(server)
    assert ("nas needs an upgrade." in shown, REFUSED in shown, "asleep" in shown) == (True, True, False), shown
    assert complaints(server, "versions", "ports") == [
        ("versions", "problem", REFUSED, f"upgrade nas and restart it, {REMOVAL}")
    ]

    old.kill()
    upgrade(home, "nas")
    home.heal()
    run_backup(home)
    assert version_warnings(server) == []


def test_a_worker_that_never_returns_holds_the_protocol_back_until_it_is_removed(home: RealCluster) -> None:
    """Meanwhile a token can be revoked, and the cluster key can be rotated."""
    server = home["server"]
    cli("token", "add", "phone", "--data-dir", server.directory)
    cli("token", "rm", "phone", "--data-dir", server.directory)
    server.call("POST", "/v1/cluster-key/rotate", {"fingerprint": server.mesh["fingerprint"]})
    assert server.mesh["protocol"] == LAST_RELEASE.protocol

    cli("members", "rm", "nas", "--data-dir", server.directory)
    wait_for(lambda: server.mesh["protocol"] == NEXT.protocol, "the newest protocol", FORM_SECONDS)
    assert version_warnings(server) == []
