"""`meshcron key rotate` on real agents, each with a key source of its own."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.net.keys import read_key
from tests.integration.agent.real_agent import START_SECONDS, RealAgent, meshcron, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, Watch
from tests.integration.notify.loopback import Hook
from tests.unit.web.conftest import Browser

pytestmark = pytest.mark.slow

VALUE = "hunter2-rotation"
CHECK = f'test "$PASSWORD" = {VALUE}'
FLAGS = ("--no-mdns", "--notify-local", "127.0.0.1")
SECRETS = {"PASSWORD": "variable"}


@pytest.fixture
def four(directory: Path) -> Iterator[RealCluster]:
    """Three voters and the worker `four`, without mDNS. They join through `one`. No two share a key file."""
    cluster = RealCluster(directory, ["one", "two", "three", "four"])
    cluster.agents = [MeshAgent(one.directory, key_file(one), *one.flags, *FLAGS) for one in cluster.agents]
    cluster["four"].flags += ("--voter", "never")
    try:
        for agent in cluster.agents:
            key_file(agent).write_text(cluster.key.text)
            key_file(agent).chmod(0o640)
        cluster["one"].start()
        for agent in cluster.agents[1:]:
            agent.spawn("--join", gate(cluster["one"]))
        for agent in cluster.agents:
            agent.wait()
        cluster.heal(voters=3)
        cluster.leader.call("PUT", "/v1/secrets/PASSWORD", {"value": VALUE})
        yield cluster
    finally:
        cluster.close()


def key_file(agent: RealAgent) -> Path:
    return agent.directory.with_suffix(".key")


def gate(agent: RealAgent) -> str:
    return f"127.0.0.1:{agent.record['gate_port']}"


def rotate(agent: RealAgent, *flags: str) -> dict:
    done = meshcron("key", "rotate", "--json", "--data-dir", agent.directory, *flags)
    assert done.returncode == 0, done.stderr
    assert "mk1-" not in done.stdout + done.stderr
    return json.loads(done.stdout)


def results(agent: RealAgent, job: str) -> set[tuple[str, str]]:
    """The machine and status of each execution that has ended."""
    found = {(one["node_name"], one["status"]) for one in agent.executions(job)}
    return {(name, status) for name, status in found if status not in {"armed", "running"}}


def devices(cluster: RealCluster) -> int:
    return sum("device" in token for token in cluster.leader.call("GET", "/v1/tokens"))


def remember_devices(four: RealCluster) -> None:
    """A follower and the worker each forward a sign-out, and a sign-in that is remembered."""
    token = four.leader.call("POST", "/v1/tokens", {"name": "anna", "role": "viewer"})["token"]
    for agent in (next(one for one in four.followers if one.is_replica), four["four"]):
        browser = Browser(agent.client.port)
        browser.send("/ui/login", token=token, remember="on")
        browser.send("/ui/logout", form_on="/ui/")
        browser.send("/ui/login", token=token, remember="on")
    assert devices(four) == 2


@pytest.fixture
def hook() -> Iterator[Hook]:
    with Hook() as running:
        yield running


def test_jobs_with_secrets_keep_running_through_two_key_rotations(four: RealCluster, hook: Hook) -> None:
    """The cluster key is replaced twice, and a job that uses secrets succeeds on every machine throughout. Afterwards
    only the newest key admits an agent."""
    key_file(four["two"]).chmod(0o400)
    four.leader.add("secretive", CHECK, "* * * * * *", secrets=SECRETS, concurrency="allow")
    four.leader.call("PUT", "/v1/notify/chat", {"to": hook.url})
    watch = Watch(four, "rotation")
    watch.begin()
    first = rotate(next(one for one in four.followers if one.is_replica))
    four.leader.call("PUT", "/v1/secrets/PASSWORD", {"value": VALUE})
    watch.wait_for_more(2)
    # A rotation also invalidates earlier login links and remembered devices.
    link = four["one"].call("POST", "/v1/login-links")["path"]
    remember_devices(four)
    second = rotate(four.leader)
    assert devices(four) == 0
    fresh = four["one"].call("POST", "/v1/login-links")["path"]
    assert ["Set-Cookie" in four["one"].client("GET", path).headers for path in (link, fresh)] == [False, True]
    tested = meshcron("notify", "test", "chat", "--data-dir", four["one"].directory)
    assert tested.returncode == 0, tested
    watch.wait_for_more(4)
    watch.end()
    assert results(four.leader, "secretive") == {(name, "success") for name in four.names}

    assert (first["previous"], second["previous"]) == (four.key.fingerprint, first["fingerprint"])
    new = second["fingerprint"]
    assert {one["name"]: (one["fingerprint"], one["problem"]) for one in second["machines"]} == {
        "one": (new, ""),
        "two": (new, "it is read-only"),
        "three": (new, ""),
        "four": (new, ""),
    }
    for agent in four.agents:
        assert agent.mesh["fingerprint"] == agent.record["fingerprint"] == new
        assert read_key(key_file(agent)).fingerprint == (four.key.fingerprint if agent.name == "two" else new)
        assert read_key(agent.directory / "old-keys" / f"{four.key.fingerprint}.key") == four.key
        assert "mk1-" not in agent.log
    assert [one["action"] for one in four.leader.call("GET", "/v1/audit?action=cluster_key")] == [
        "cluster_key.rotate"
    ] * 2

    join = ("--name", "five", "--join", gate(four["one"]))
    assert "does not accept the key" in refusal_of(four.directory / "old", four.key_file, *join)
    newcomer = MeshAgent(four.directory / "five", key_file(four["three"]), "--no-mdns", *join)
    four.agents.append(newcomer)
    four.heal()


def refusal_of(directory: Path, key: Path, *flags: str) -> str:
    """Start an agent that is expected to exit by itself, and return its output."""
    agent = MeshAgent(directory, key, "--no-mdns", *flags)
    agent.spawn()
    try:
        wait_for(lambda: not agent.running, "the refusal", START_SECONDS)
    finally:
        agent.kill()
    return agent.log


@pytest.mark.named
def test_machines_that_were_offline_during_two_key_rotations_can_rejoin(four: RealCluster) -> None:
    """A voter and a worker are offline while the cluster key is replaced twice. They return with the original key, and
    listen on new ports. Both receive the current key, and no run fails."""
    leader, worker = four.leader, four["four"]
    voter = next(one for one in four.followers if one.is_replica)
    for agent in (voter, worker):
        wait_for(
            lambda agent=agent: f'"{leader.record["node_id"]}"' in saved_addresses(agent), "the note of the voters"
        )
        agent.kill()
    leader.add("secretive", CHECK, "* * * * * *", secrets=SECRETS, concurrency="allow")
    refused = meshcron("key", "rotate", "--data-dir", leader.directory)
    assert (refused.returncode, leader.mesh["fingerprint"]) == (2, four.key.fingerprint)
    assert f"Offline: four, {voter.name}." in refused.stderr
    rotate(leader, "--yes")
    new = rotate(leader, "--yes")["fingerprint"]
    leader.call("PUT", "/v1/secrets/PASSWORD", {"value": VALUE})

    # No gate accepts the original key. The worker keeps the new key across a restart, although its MESHCRON_KEY has the
    # old one.
    voter.start()
    worker.start(MESHCRON_KEY=four.key.text)
    everywhere = {(name, "success") for name in four.names}
    wait_for(lambda: results(leader, "secretive") >= everywhere, "a run on each machine")
    assert "failed" not in {status for _, status in results(leader, "secretive")}
    assert read_key(key_file(voter)).fingerprint == new
    sources = {one["name"]: one["source"] for one in leader.call("GET", "/v1/cluster-key")["machines"]}
    assert sources["four"] == "MESHCRON_KEY"

    worker.kill()
    worker.start(MESHCRON_KEY=four.key.text)
    assert worker.record["fingerprint"] == new
    assert worker.log.count("the cluster key was rotated") == 1


def saved_addresses(agent: RealAgent) -> str:
    file = agent.directory / "others"
    return file.read_text() if file.exists() else ""
