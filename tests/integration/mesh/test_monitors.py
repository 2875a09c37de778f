"""Real clients of Healthchecks report to a monitor, through a voter, a replica and a worker."""

from __future__ import annotations

import os
import socket
import subprocess
import time

import pytest
from healthchecks_decorator import healthcheck

from meshcron.api.application import BODY_DROPPED
from meshcron.formats.api_constants import ping_example
from tests.integration.agent.real_agent import RealAgent, refusal, wait_for
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import RealCluster, three_voters
from tests.ports import free_port
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow

WRONG = "/ping/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"


def curl(url, *options):
    """The command of healthchecks.io/docs/bash, without -o."""
    command = ["curl", "-fsS", "-m", "10", "--retry", "5", "--noproxy", "*", *options, url]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "OK"


@pytest.fixture
def trio(directory, ledger):
    """The leader, a replica, and a worker with a listener for pings. Yields the cluster and the listener's port."""
    cluster, port = RealCluster(directory, ["one", "two", "three"], ledger=ledger), free_port()
    cluster["three"].flags += ("--voter", "never", "--ping-http", f"127.0.0.1:{port}")
    try:
        cluster.start(voters=2 if cluster.etcd else 1)
        yield cluster, port
    finally:
        cluster.close()


def test_healthchecks_clients_can_ping_a_monitor_through_every_agent(trio, monkeypatch, tmp_path):
    cluster, port = trio
    leader, follower = cluster.leader, cluster.followers[0]
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    added = cli(follower, "monitor add router @daily --grace 30m")
    url = added.stdout.strip()
    path = url.removeprefix(follower.url)
    assert "meshcron config set ping_http" in added.stderr
    for agent in cluster.agents:
        curl(agent.url + path, "--data-raw", f"via {agent.name}")
        assert leader.executions("router")[-1]["output"] == f"via {agent.name}"
    curl(f"{url}/start")
    assert "running" in cli(leader, "monitor ls").stdout
    curl(f"{url}/7", "--data-raw", "disk full")
    assert cli(follower, "output router").stdout == "disk full"

    @healthcheck(url=f"http://127.0.0.1:{port}{path}", send_start=True, send_diagnostics=True)
    def task(files):
        return {"share": 1 / files}

    task(4)
    with pytest.raises(ZeroDivisionError):
        task(0)
    assert [(one["status"], one["exit_code"], one["output"]) for one in leader.executions("router")[3:]] == [
        ("failed", 7, "disk full"),
        ("success", None, "share=0.25"),
        ("failed", None, ""),
    ]

    worker, large = f"http://127.0.0.1:{port}{path}", tmp_path / "large.log"
    large.write_bytes(bytes(12_000_000))
    curl(f"{worker}?status=down&msg=no+space&ping=")
    curl(f"{worker}/-1", "-X", "PUT")
    with pytest.raises(subprocess.CalledProcessError) as too_large:
        curl(f"{worker}/fail", "--data-binary", f"@{large}")
    assert "413" in too_large.value.stderr
    assert [(one["status"], one["exit_code"], one["output"]) for one in leader.executions("router")[6:]] == [
        ("failed", None, "no space"),
        ("failed", -1, ""),
        ("failed", None, BODY_DROPPED.decode()),
    ]

    listener = Client(port, leader.token)
    responses = [listener("GET", one, headers={"Host": "x"}) for one in (WRONG, "/", "/ui", "/v1/jobs", "/health")]
    assert {(one.status, one.body, one.headers["X-Whom"]) for one in responses} == {(404, responses[0].body, None)}

    exported = tmp_path / "jobs.yaml"
    exported.write_text(cli(leader, "export").stdout.replace("30m", "45m"))
    assert cli(leader, f"apply {exported}").exit_code == 0
    assert leader.call("GET", "/v1/jobs/router")["grace"] == "45m0s"
    curl(url)
    new_url = cli(leader, "monitor url router").stdout.strip()
    assert listener("GET", path).status == 404
    curl(new_url)
    assert [cli(leader, line).exit_code for line in ("run router", "monitor add router @daily")] == [2, 2]
    assert cli(leader, "monitor rm router").stdout == 'Removed monitor "router".\n'
    assert leader.client("GET", new_url.removeprefix(leader.url)).status == 404

    files = [file for file in cluster.directory.rglob("*") if file.is_file()]
    assert [file for file in files if path.removeprefix("/ping/").encode() in file.read_bytes()] == []


def test_a_monitor_keeps_its_ping_url_after_a_restore_and_still_records_missing_pings(tmp_path):
    old, new = RealAgent(tmp_path / "old"), RealAgent(tmp_path / "new")
    try:
        old.start()
        old.add("router", "", executor="monitor", grace="1s")
        path = old.call("POST", "/v1/monitors/router/url")["path"]
        assert cli(old, f"backup {tmp_path}/backup").exit_code == 0
        old.stop()
        restored = cli(new, f"restore {tmp_path}/backup --key-file {old.directory}/cluster.key --yes")
        assert restored.exit_code == 0, restored.output
        new.start("--key-file", f"{old.directory}/cluster.key")
        curl(new.url + path)
        new.call("PATCH", "/v1/jobs/router", {"schedule": "@every 1s"})
        wait_for(lambda: new.executions("router")[-1]["reason"] == "no ping within 1 s", "a missed ping")
        assert 'meshcron_job_failed{job_name="router"} 1' in new.client("GET", "/metrics").body.decode()
    finally:
        for agent in (old, new):
            if agent.running:
                agent.stop()


def test_an_agent_refuses_to_start_if_its_port_for_monitor_pings_is_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        error = refusal(tmp_path / "data", "--ping-http", f"127.0.0.1:{taken.getsockname()[1]}")
    assert error.endswith("choose another with --ping-http")


def test_the_printed_line_outlasts_a_refused_connection_and_the_lack_of_a_leader(directory):
    """Without its own backoff, curl would give up after five responses that each ask for a pause of one second."""
    with three_voters(directory) as cluster:
        agent, *others = cluster.agents
        line, _ = ping_example(cli(agent, "monitor add router @daily").stdout.strip())
        port = agent.url.rpartition(":")[2]
        agent.kill()
        for other in others:
            other.pause()
        command = ["sh", "-c", line.replace("your-task", "true")]
        with subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stderr=subprocess.PIPE, text=True) as task:
            agent.start("--http", f"127.0.0.1:{port}")
            assert "Failed to connect" in task.stderr.readline()
            time.sleep(7)
            assert task.poll() is None
            cluster.heal()
            assert task.wait(60) == 0
        assert [execution["status"] for execution in agent.executions("router")] == ["success"]
