"""A pipeline waits for a chain while the leader is killed."""

from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import RealCluster
from tests.programs import needs
from tests.unit.test_scripts import SCRIPTS

pytestmark = [pytest.mark.slow, needs("curl")]

JOBS = ("deploy", "smoke", "load")


def test_a_chain_starts_once_and_its_result_arrives_after_a_change_of_the_leader(tmp_path):
    starts, hold = tmp_path / "starts", tmp_path / "hold"
    commands = ("true", f"while test -e {hold}; do sleep 0.1; done", "test $COMMIT = good || exit 7")
    with closing(RealCluster(tmp_path / "cluster", ["one", "two", "three"])) as cluster, ThreadPoolExecutor() as pool:
        cluster.start(voters=3)
        leader, survivor = cluster.leader, cluster.followers[0]
        for name, parent, command in zip(JOBS, ("", *JOBS), commands, strict=False):
            fields = {"parent_job": parent, "inherit_parameters": True} if parent else {}
            fields |= {"parameters": ["COMMIT"], "tags": {"meshcron.host": survivor.name}}
            survivor.add(name, f"echo {name} $COMMIT >>{starts}; {command}", **fields)
        token = survivor.call("POST", "/v1/tokens", {"name": "pipeline", "jobs": JOBS})["token"]
        env = {"PATH": os.environ["PATH"], "MESHCRON_URL": survivor.url, "MESHCRON_TOKEN": token}

        def deploy(commit):
            command = [SCRIPTS / "job-run", "--wait", "--chain", "--env", f"COMMIT={commit}", "deploy"]
            return subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)

        hold.touch()
        try:
            bad = pool.submit(deploy, "bad")
            wait_for(lambda: bad.done() or (starts.exists() and "smoke" in starts.read_text()), "the smoke test")
            leader.kill()
        finally:
            hold.unlink()
        good = deploy("good")  # it begins without a leader

        assert (bad.result().returncode, good.returncode) == (7, 0), bad.result().stderr + good.stderr
        assert "job-run: load: failed (exit code 7)" in bad.result().stderr
        expected = [f"{name} {commit}" for name in JOBS for commit in ("bad", "good")]
        assert sorted(starts.read_text().splitlines()) == sorted(expected)
