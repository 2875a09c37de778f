"""A real agent on a full file system (fault 22). The tests need root to mount a tmpfs."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.store.store import RESERVE_BYTES
from tests.integration.agent.disks import BLOCK, KIB, MIB, Disk
from tests.integration.agent.real_agent import RealAgent, contents, refusal, wait_for
from tests.integration.notify.loopback import Hook, Request

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")


@pytest.fixture
def disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Disk]:
    """A tmpfs of 4 MiB, or of the size given as the test's parameter."""
    size = getattr(request, "param", 4 * MIB)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "meshcron-test", tmp_path], check=True)
    try:
        yield Disk(tmp_path)
    finally:
        subprocess.run(["umount", "--lazy", tmp_path], check=True)  # a job's process may outlive its agent


@pytest.fixture
def agent(disk: Disk, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """An agent that is not started yet. Its data directory is on the small disk, and its log file is elsewhere."""
    real = RealAgent(disk.mount / "data", log=tmp_path_factory.mktemp("log") / "log")
    yield real
    if real.running:
        real.kill()


def add_until_refused(agent: RealAgent) -> list[str]:
    """Add jobs until a request fails, and return the names of the acknowledged jobs."""
    acknowledged: list[str] = []
    for number in range(5000):
        body = {"name": f"job_{number:04}", "schedule": "@manually", "command": f"echo {'x' * 2000}"}
        try:
            response = agent.client("POST", "/v1/jobs", body)
        except OSError, http.client.HTTPException:
            return acknowledged
        if response.status != 201:
            assert response.status == 503, response
            return acknowledged
        acknowledged.append(f"job_{number:04}")
    raise AssertionError("the disk never filled up")


def last_line(agent: RealAgent) -> str:
    return agent.log.strip().splitlines()[-1]


@pytest.mark.slow
def test_an_agent_exits_when_its_disk_fills_up_and_loses_no_job(disk: Disk, agent: RealAgent) -> None:
    """The agent exits with code 1 and an error message. After space is freed, it still has every acknowledged job."""
    agent.start()
    disk.fill(leave=200 * KIB)
    acknowledged = add_until_refused(agent)
    assert len(acknowledged) > 3
    assert agent.process is not None
    assert agent.process.wait(20) == 1
    assert "cannot write to disk: " in last_line(agent)
    assert last_line(agent).endswith("database or disk is full; free some space on its disk")
    assert "Traceback" not in agent.log
    disk.clear()
    agent.start()
    assert set(acknowledged) <= set(agent.jobs())
    assert len(agent.jobs()) <= len(acknowledged) + 1


@pytest.mark.slow
def test_an_agent_refuses_to_start_on_a_full_disk(disk: Disk, agent: RealAgent) -> None:
    """The disk has at most one free block. The agent prints one error line and exits. Its database, keys and tokens
    are unchanged."""
    agent.start()
    agent.add("kept")
    agent.kill()
    precious = ("database", "database.sums", "node.json", "cluster.key", "admin.token", "local.token")
    before = {name: contents(agent.directory)[name] for name in precious}
    for blocks in range(2):
        disk.fill(leave=blocks * BLOCK)
        line = refusal(agent.directory)
        assert str(agent.directory) in line
        assert line.endswith("; free some space on its disk")
        assert {name: contents(agent.directory)[name] for name in precious} == before
        disk.clear()
    agent.start()
    assert agent.jobs() == ["kept"]


@pytest.mark.parametrize("disk", [size * BLOCK for size in (2, 4, 12, 20, 24, 28)], indirect=True)
@pytest.mark.slow
def test_a_first_start_that_fails_on_a_too_small_disk_succeeds_after_the_disk_is_enlarged(
    disk: Disk, agent: RealAgent
) -> None:
    """A new agent runs out of disk space at some step of its first start, and prints one error line. After the disk is
    enlarged, the agent starts with the same data directory."""
    line = refusal(agent.directory)
    assert str(agent.directory) in line
    assert line.endswith("; free some space on its disk")
    subprocess.run(["mount", "-o", f"remount,size={4 * MIB}", disk.mount], check=True)
    agent.start()
    agent.add("first")


@pytest.mark.parametrize("disk", [40 * MIB], indirect=True)
@pytest.mark.slow
def test_a_full_disk_is_reported_in_the_warnings_and_by_the_ready_endpoint(disk: Disk, agent: RealAgent) -> None:
    """Another program fills the disk. The status has a warning, and `/ready` returns 503 until space is freed."""
    agent.start()
    disk.fill()
    full = f"the disk of {agent.directory} is full: free some space"
    assert full in agent.call("GET", "/v1/")["mesh"]["warnings"]
    ready = agent.client("GET", "/ready")
    assert ready.status == 503
    assert full in str(ready.json)
    disk.clear()
    assert agent.client("GET", "/ready").status == 200


@pytest.mark.parametrize("disk", [40 * MIB], indirect=True)
@pytest.mark.slow
def test_an_agent_releases_its_reserved_space_to_keep_working_on_a_full_disk(disk: Disk, agent: RealAgent) -> None:
    """The agent deletes its preallocated reserve file, logs that, and keeps running jobs. The next start with free
    space recreates the file."""
    agent.start()
    reserve = agent.directory / "reserve"
    assert reserve.stat().st_size == RESERVE_BYTES
    disk.fill()
    agent.add("still", command=f"echo {'x' * 60_000}")
    wait_for(lambda: not reserve.exists(), "the reserve is given back")
    agent.add("and_still")
    assert "the disk is full: the reserved space was released; free some space" in last_line(agent)
    agent.call("POST", "/v1/jobs/and_still/run?wait=10")
    assert agent.executions("and_still")[0]["status"] == "success"
    agent.kill()
    disk.clear()
    agent.start()
    assert agent.jobs() == ["and_still", "still"]
    assert reserve.stat().st_size == RESERVE_BYTES


@pytest.mark.parametrize("disk", [40 * MIB], indirect=True)
@pytest.mark.slow
def test_a_single_agent_sends_one_alert_before_a_full_disk_stops_it(disk: Disk, agent: RealAgent) -> None:
    """The agent frees its reserved disk space, but another program fills that too. The agent must now exit, while a
    slow receiver has not yet responded to the alert. The alert is still sent."""

    def respond_slowly(_: Request) -> tuple[int, dict[str, str], bytes]:
        time.sleep(2)
        return 200, {}, b""

    with Hook(respond_slowly) as hook:
        agent.start("--notify-local", "127.0.0.1")
        agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "machine_alerts": True})
        agent.call("POST", "/v1/notify", {"name": "jobs", "to": f"{hook.url}/jobs"})
        disk.fill()
        agent.add("still", command=f"echo {'x' * 60_000}")
        disk.fill()
        add_until_refused(agent)
        wait_for(lambda: not agent.running, "the agent stops")
    [message] = [json.loads(one.body) for one in hook.requests]
    assert (message["receiver"], message["notices"][0]["occasion"]) == ("ops", "disk_full")
    assert message["title"] == f"The disk of {message['notices'][0]['agent']} is full"
    assert f"Free some space for {agent.directory}.\nRead more: " in message["text"]
    assert "a notification was sent" in agent.log


@pytest.mark.slow
def test_an_agent_without_reserved_space_sends_one_full_disk_alert(disk: Disk, agent: RealAgent) -> None:
    """The disk is so small that the agent could not reserve emergency space on it. After the alert, the disk stays
    full, and starting the agent again sends no second alert."""
    with Hook() as hook:
        agent.start("--notify-local", "127.0.0.1")
        agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "machine_alerts": True})
        disk.fill()
        add_until_refused(agent)
        wait_for(lambda: not agent.running, "the agent stops")
        disk.fill()
        assert refusal(agent.directory, "--notify-local", "127.0.0.1").endswith("; free some space on its disk")
    [message] = [json.loads(one.body) for one in hook.requests]
    assert message["title"] == "The disk of one is full"
    assert f"The agent has stopped, and starts no jobs. Free some space for {agent.directory}." in message["text"]
