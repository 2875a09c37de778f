"""A token that is limited to certain jobs, with a real agent: its commands, a restart and a restore."""

from __future__ import annotations

import subprocess

import pytest
from click.testing import CliRunner

from meshcron.cli.root import root
from tests.integration.agent.commands import cli, restore
from tests.integration.agent.real_agent import ROOT, RealAgent, environment
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow


def statuses(agent, secret):
    hook = Client(agent.client.port, secret)
    return [hook("GET", path).status for path in ("/v1/jobs/deploy", "/v1/jobs/other", "/v1/jobs", "/v1/members")]


def test_a_job_token_stays_limited_to_its_job_after_a_restart_and_a_restore(agent, tmp_path):
    agent.add("deploy", "echo deployed")
    agent.add("other")
    data_dir = ("--data-dir", agent.directory)
    assert "only one of" in cli("token", "add", "hook", "--job", "deploy", "--role", "admin", *data_dir, code=2)
    secret = cli("token", "add", "hook", "--job", "deploy", *data_dir).split()[0]
    assert "job: deploy" in cli("token", "list", *data_dir)
    assert agent.call("GET", "/v1/audit")[0]["detail"] == "jobs deploy"

    def as_hook(*args):
        return CliRunner().invoke(root, [*args, "--url", agent.url], env={"MESHCRON_TOKEN": secret})

    assert as_hook("run", "deploy", "--wait").output == as_hook("output", "deploy").output == "deployed\n"
    assert [as_hook(command, "deploy").exit_code for command in ("run", "show", "history")] == [0, 0, 0]
    assert "only run and read the jobs" in as_hook("run", "other").output
    assert "echo" not in as_hook("show", "deploy").output
    variables = environment(MESHCRON_URL=agent.url, MESHCRON_TOKEN=secret)
    for script, *options in (("job-run", "--wait"), ("job-run", "--short"), ("job-show", "--short"), ("executions",)):
        printed = subprocess.check_output([ROOT / "scripts" / script, *options, "deploy"], env=variables, text=True)
        assert ("deploy" in printed or "success" in printed, "echo" in printed) == (True, False), printed

    agent.kill()
    agent.start()
    assert statuses(agent, secret) == [200, 403, 403, 403]
    (tmp_path / "passphrase").write_text("a long passphrase for this test")
    passphrase = ("--passphrase-file", tmp_path / "passphrase")
    cli("backup", tmp_path / "backup", *passphrase, *data_dir)
    agent.stop()
    restore(tmp_path / "backup", tmp_path / "restored", *passphrase, "--yes")
    restored = RealAgent(tmp_path / "restored")
    restored.start()
    try:
        assert statuses(restored, secret) == [200, 403, 403, 403]
        restored.call("DELETE", "/v1/jobs/deploy")
        restored.add("deploy")
        assert statuses(restored, secret) == [403] * 4
        assert "job: all deleted" in cli("token", "list", "--data-dir", restored.directory)
    finally:
        restored.kill()
