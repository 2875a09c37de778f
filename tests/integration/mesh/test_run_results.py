"""A client gets the true result of its run from the leader, a follower and a worker."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import requests

from meshcron.runtime.peers.rpc import CALL_SECONDS
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster
from tests.programs import needs
from tests.unit.api.api_client import Client
from tests.unit.test_scripts import run

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[MeshAgent]]:
    """The leader, a follower and a worker."""
    with closing(RealCluster(tmp_path_factory.mktemp("results"), ["one", "two", "worker"])) as real:
        real["worker"].flags += ("--voter", "never")
        real.start(voters=1)
        yield [real.leader, *real.followers]


def job_token(agent: MeshAgent, job: str) -> str:
    return str(agent.call("POST", "/v1/tokens", {"name": job, "jobs": [job]})["token"])


@needs("curl")
@pytest.mark.parametrize("at", range(3), ids=["leader", "follower", "worker"])
def test_job_run_exits_with_the_code_of_the_whole_run(agents: list[MeshAgent], at: int, tmp_path: Path) -> None:
    follower = agents[1]  # its writes are visible on both replicas when they return
    follower.add(f"split{at}", f"mkdir {tmp_path}/first && exit 7; sleep 0.2", tags={"role": "web"})
    follower.add(f"once{at}", "true", ephemeral=True)
    follower.add(f"kept{at}", "exit 9", ephemeral=True)
    for job, code in {f"split{at}": 7, f"once{at}": 0, f"kept{at}": 9}.items():
        done = run("job-run", "--wait", job, MESHCRON_URL=agents[at].url, MESHCRON_TOKEN=job_token(follower, job))
        assert done.returncode == code, done.stderr


@needs("curl")
@pytest.mark.parametrize("at", range(3), ids=["leader", "follower", "worker"])
def test_an_ephemeral_job_that_a_user_deletes_is_no_success(agents: list[MeshAgent], at: int, tmp_path: Path) -> None:
    follower, job, end = agents[1], f"deleted{at}", tmp_path / "end"
    follower.add(job, f"until test -e {end}; do sleep 0.1; done; exit 3", ephemeral=True, tags={"role": "db"})
    url, token = agents[at].url, job_token(follower, job)
    command = [sys.executable, "-m", "meshcron", "run", job, "--wait", "--url", url]
    with ThreadPoolExecutor(3) as pool:
        script = pool.submit(run, "job-run", "--wait", job, MESHCRON_URL=url, MESHCRON_TOKEN=token)
        request = pool.submit(requests.post, f"{url}/v1/jobs/{job}/run?wait=60", auth=("", token), timeout=70)
        cli = pool.submit(subprocess.run, command, env={"MESHCRON_TOKEN": token}, capture_output=True, timeout=70)
        try:
            wait_for(lambda: [one["status"] for one in follower.executions(job)] == ["running"] * 3, "the runs")
            follower.call("DELETE", f"/v1/jobs/{job}")
        finally:
            end.touch()
    assert (script.result().returncode, cli.result().returncode, request.result().json()["status"]) == (3, 3, "")


def test_every_agent_checks_the_token_for_a_result(agents: list[MeshAgent]) -> None:
    for job in ("mine", "other"):
        agents[1].add(job)
    token = job_token(agents[1], "mine")
    path = f"/v1/runs/{agents[1].client('POST', '/v1/jobs/other').headers['X-Meshcron-Run']}/result?wait=1"
    for agent in agents:
        assert [Client(agent.client.port, one)("GET", path).status for one in (None, "wrong", token)] == [401, 401, 403]


def test_every_agent_waits_longer_than_a_forwarded_request_may_take(agents: list[MeshAgent], tmp_path: Path) -> None:
    """The jobs have succeeded before. Each agent starts one run, which fails after the timeout of an RPC."""
    follower, hold = agents[1], tmp_path / "hold"
    command = f"test -e {hold} || exit 0; while test -e {hold}; do sleep 0.1; done; exit 3"
    tokens = {}
    for agent in agents:
        follower.add(agent.name, command, tags={"role": "db"})
        tokens[agent] = job_token(follower, agent.name)
        assert follower.call("POST", f"/v1/jobs/{agent.name}?wait=20")["status"] == "success"

    def start(agent: MeshAgent) -> requests.Response:
        return requests.post(f"{agent.url}/v1/jobs/{agent.name}/run?wait=120", auth=("", tokens[agent]), timeout=130)

    hold.touch()
    with ThreadPoolExecutor(len(agents)) as pool:
        responses = pool.map(start, agents)
        try:
            wait_for(lambda: all(len(follower.executions(one.name)) == 2 for one in agents), "the runs")
            time.sleep(CALL_SECONDS)
        finally:
            hold.unlink()
    for response in responses:
        job = response.json()
        assert (response.headers["X-Meshcron-Over"], job["status"], job["error_count"]) == ("true", "failed", 1)
        assert job["health"]["needs_attention"]
        assert len(follower.executions(job["name"])) == 2


def test_a_waiting_or_skipped_run_does_not_report_an_earlier_success(agents: list[MeshAgent]) -> None:
    follower = agents[1]
    follower.add("holder", "sleep 60", lock="db", tags={"role": "db"})
    follower.add("nowhere", tags={"role": "none"})
    jobs = {agent: f"locked-{agent.name}" for agent in agents}
    for job in jobs.values():
        follower.add(job, "true", lock="db", tags={"role": "db"})
        assert follower.call("POST", f"/v1/jobs/{job}?wait=20")["status"] == "success"
    token = follower.call("POST", "/v1/tokens", {"name": "operator", "role": "operator"})["token"]
    holder = follower.client("POST", "/v1/jobs/holder").headers["X-Meshcron-Run"]
    try:
        wait_for(lambda: follower.call("GET", "/v1/jobs/holder")["status"] == "running", "the lock")
        for agent, job in jobs.items():
            client = Client(agent.client.port, token)
            waiting = client("POST", f"/v1/jobs/{job}?wait=0.1")
            assert (waiting.json["status"], waiting.headers["X-Meshcron-Over"]) == ("running", "false")
            result = client("GET", f"/v1/runs/{waiting.headers['X-Meshcron-Run']}/result?wait=0.1")
            assert result.json == {"over": False, "status": "running", "exit_code": None}
            skipped = client("POST", "/v1/jobs/nowhere?wait=20", headers={"Idempotency-Key": job})
            assert (skipped.json["status"], skipped.headers["X-Meshcron-Over"]) == ("skipped", "true")
            assert "health" not in skipped.json
    finally:
        follower.call("POST", f"/v1/runs/{holder}/kill")


@needs("curl")
@pytest.mark.parametrize("at", range(3), ids=["leader", "follower", "worker"])
def test_a_pipeline_gets_the_result_of_a_chain_and_only_its_own_output(agents: list[MeshAgent], at: int) -> None:
    follower, (deploy, smoke, load) = agents[1], (f"{name}{at}" for name in ("deploy", "smoke", "load"))
    follower.add(deploy, 'printf "deploying %s\\n" "$COMMIT"', tags={"role": "db"})
    follower.add(smoke, "echo private", parent_job=deploy, tags={"role": "db"})
    follower.add(load, "echo private; exit 7", parent_job=smoke, tags={"role": "db"})
    env = {"MESHCRON_URL": agents[at].url, "MESHCRON_TOKEN": job_token(follower, deploy)}
    commit, results = 'a"b\\c', [f"{smoke}: success", f"{load}: failed (exit code 7)"]

    script = run("job-run", "--wait", "--chain", "--env", f"COMMIT={commit}", deploy, **env)
    assert (script.returncode, script.stderr.splitlines()[-2:]) == (7, [f"job-run: {line}" for line in results])
    assert follower.executions(deploy)[0]["output"] == f"deploying {commit}\n"

    command = [sys.executable, "-m", "meshcron", "run", deploy, "--wait", "--chain"]
    cli = subprocess.run(command, env=env, capture_output=True, text=True, timeout=70, check=False)
    assert (cli.returncode, cli.stdout, cli.stderr.splitlines()) == (7, "deploying \n", results)
