"""The commands of this build work with an agent of the last release, which runs until its restart."""

from __future__ import annotations

import os

import pytest

from meshcron.net.keys import SECRET_BYTES, ClusterKey
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.released.releases import OldAgent


@pytest.mark.slow
def test_ls_show_and_status_work_with_an_agent_of_the_last_release(tmp_path, old_build):
    key_file = tmp_path / "cluster.key"
    key_file.touch(mode=0o600)
    key_file.write_text(ClusterKey(os.urandom(SECRET_BYTES)).text)
    agent = OldAgent(tmp_path / "old", key_file, old_build)

    def lines(*args):
        done = meshcron(*args, "--data-dir", agent.directory)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    agent.start()
    try:
        wait_for(lambda: agent.client("GET", "/ready").status == 200, "the agent")
        for name, command in (("bad", "false"), ("good", "true")):
            agent.add(name, command)
            agent.call("POST", f"/v1/jobs/{name}/run?wait=30")
        assert [line.split()[3] for line in lines("ls")[1:]] == ["failed", "success"]
        assert [line.split()[0] for line in lines("ls", "--status", "failed")[1:]] == ["bad"]
        assert ["status", "failed"] in [line.split() for line in lines("show", "bad")]
        assert any("bad" in line and "failed" in line for line in lines("status"))
    finally:
        agent.kill()
