"""A real agent reports the CPU time and peak memory that a job measures itself, and keeps them."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta

import pytest

from tests.integration.agent.commands import cli, restore
from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.agent.usage import assert_measured, costly, figures, finished, run

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = RealAgent(tmp_path_factory.mktemp("usage") / "data", "--run-as", "nobody")
    agent.start()
    yield agent
    agent.kill()


@pytest.mark.parametrize("cost", [(0.3, 150), pytest.param((2, 300), marks=pytest.mark.named)], ids=["small", "large"])
@pytest.mark.parametrize("kind", ["manual", "user", "scheduled", "standalone"])
def test_the_figures_of_a_grandchild_are_within_20_percent_of_its_own(agent, kind, cost):
    """A scheduled run is spawned early, and waits at a start barrier."""
    if kind == "user" and os.geteuid() != 0:
        pytest.skip("needs root: only root can become another user")
    name = f"{kind}-{cost[1]}"
    if kind in {"manual", "user"}:
        agent.add(name, costly(*cost), run_as_user="nobody" if kind == "user" else "")
        execution = run(agent, name)
    else:
        soon = datetime.now(UTC) + timedelta(seconds=2)
        fields = {"standalone": kind == "standalone", "tags": {"meshcron.host": "one"}}
        agent.add(name, costly(*cost), f"{soon.second % 10}/10 * * * * *", **fields)
        execution = finished(agent, name)
        agent.call("DELETE", f"/v1/jobs/{name}")
    assert_measured(execution)


def test_a_small_job_gets_neither_the_memory_of_the_agent_nor_the_figures_of_its_check(agent):
    agent.add("small", "true", only_if=costly(), schedule="* * * * * *")
    execution = wait_for(lambda: [one for one in agent.executions("small") if one["success"]], "a success")[0]
    agent.call("DELETE", "/v1/jobs/small")
    assert list(figures(execution)) == ["cpu_ms"]
    assert execution["cpu_ms"] < 300, "the check alone takes that much"


@pytest.mark.named
def test_figures_and_warnings_survive_a_restart_and_a_restore_and_an_adopted_run_has_none(agent, tmp_path):
    agent.add("kept", costly() + "; exit 24", warning_exit_codes=[24])
    kept = run(agent, "kept")
    assert_measured(kept)
    assert (kept["status"], kept["warning_exit_code"]) == ("success", 24)

    def assert_kept(agent):
        wait_for(lambda: agent.client("GET", "/ready").status == 200, "a ready agent")
        assert agent.executions("kept") == [kept]
        assert agent.call("GET", "/v1/jobs/kept")["health"]["warning_exit_code"] == 24

    agent.add("adopted", f"touch {tmp_path}/ready; {until_there(tmp_path / 'go')}; exit 24", warning_exit_codes=[24])
    agent.call("POST", "/v1/jobs/adopted/run")
    wait_for((tmp_path / "ready").exists, "the start of the job")
    agent.kill()
    agent.start()
    assert_kept(agent)
    (tmp_path / "go").touch()
    adopted = finished(agent, "adopted")
    assert (adopted["warning_exit_code"], figures(adopted)) == (24, {})

    passphrase = tmp_path / "passphrase"
    passphrase.touch(mode=0o600)
    passphrase.write_text("correct horse battery staple")
    cli("backup", tmp_path / "backup", "--passphrase-file", passphrase, "--data-dir", agent.directory)
    restored = RealAgent(tmp_path / "restored")
    restore(tmp_path / "backup", restored.directory, "--passphrase-file", passphrase, "--as-new-cluster", "--yes")
    restored.start()
    try:
        assert_kept(restored)
    finally:
        restored.kill()
