"""The command `key rotate` without `--file`."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.cli.cluster import cluster_key
from tests.unit.cli.conftest import Reply

STATUS, ROTATE = ("GET", "/v1/cluster-key"), ("POST", "/v1/cluster-key/rotate")


def machine(name: str, fingerprint: str = "", **more: object) -> dict[str, object]:
    facts = {"source": "/etc/meshcron/cluster.key", "problem": "", "old_keys": "/var/lib/meshcron/old-keys"}
    return {"name": name, "online": bool(fingerprint), "fingerprint": fingerprint, **facts, **more}


def status(*machines: dict[str, object]) -> Reply:
    return Reply(200, {"fingerprint": machines[0]["fingerprint"], "machines": list(machines)})


@pytest.fixture(autouse=True)
def rotates(agent: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_key, "POLL_SECONDS", 0)
    agent.will_respond(*ROTATE, Reply(200, {"fingerprint": "new"}))


def test_rotate_waits_for_all_online_machines_and_lists_remaining_steps(cli: Any, agent: Any) -> None:
    variable = {"source": "MESHCRON_KEY", "problem": "it is an environment variable"}
    rounds = [("old", "old"), ("new", "old"), ("new", "new")]
    agent.will_respond(
        *STATUS, *(status(machine("a", a), machine("b", b, **variable), machine("c")) for a, b in rounds)
    )
    result = cli("key", "rotate", "--yes")
    assert (result.exit_code, agent.requests[1].body) == (0, {"fingerprint": "old"})
    assert result.stdout.splitlines() == [
        "Rotated the cluster key: old -> new. 2 of 3 machines use it.",
        "Older backups need the old key. Each machine has saved it; on a it is /var/lib/meshcron/old-keys/old.key.",
        "Offline machines get it when they return: c.",
        "Open invitations and web UI sessions are no longer valid. The API tokens that you added stay valid.",
    ]
    assert "b: MESHCRON_KEY still has an old key: it is an environment variable" in result.stderr


def test_rotating_the_cluster_key_needs_confirmation_if_a_machine_is_offline(cli: Any, agent: Any) -> None:
    agent.will_respond(*STATUS, status(machine("a", "old"), machine("laptop")))
    result = cli("key", "rotate")
    assert (result.exit_code, [one.method for one in agent.requests]) == (2, ["GET"])
    assert "Offline: laptop." in result.stderr
    assert "meshcron members rm NAME" in result.stderr


def test_rotation_fails_if_a_machine_does_not_confirm_the_new_key(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_key, "SPREAD_SECONDS", 0)
    agent.will_respond(*STATUS, *(status(machine("a", a), machine("b", "other")) for a in ("old", "new")))
    result = cli("key", "rotate")
    assert (result.exit_code, "b did not confirm the new key" in result.stderr) == (1, True)
