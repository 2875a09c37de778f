"""Timeouts that expire while a real agent is suspended."""

import signal
import time

import pytest

from tests.integration.agent.real_agent import until_there, wait_for

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 4


def test_after_a_stall_only_the_commands_that_still_run_time_out(agent, tmp_path):
    """The last job suspends the agent, and exits. The agent continues when all timeouts have expired."""
    work = tmp_path / "work"
    timeout = f"{TIMEOUT_SECONDS}s"
    agent.add("hangs", "exec sleep 60", timeout=timeout)
    agent.add("traps", "trap 'exit 0' TERM; sleep 60 & wait", timeout=timeout)
    suspend = f"test -e {work} || {{ {until_there(tmp_path / 'go')}; kill -STOP {agent.process.pid}; }}"
    agent.add("ends", f"{suspend}; echo done >>{work}", timeout=timeout, retries=1)
    jobs = ("hangs", "traps", "ends")
    try:
        for job in jobs:
            agent.call("POST", f"/v1/jobs/{job}")
        wait_for(lambda: [one["status"] for one in agent.executions("ends")] == ["running"])
        (tmp_path / "go").touch()
        wait_for(work.exists)
        time.sleep(TIMEOUT_SECONDS)
    finally:
        agent.process.send_signal(signal.SIGCONT)

    wait_for(lambda: all(agent.executions(job)[0]["status"] in {"success", "timeout"} for job in jobs))
    results = {job: [(one["status"], one["exit_code"]) for one in agent.executions(job)] for job in jobs}
    assert results == {"hangs": [("timeout", None)], "traps": [("timeout", 0)], "ends": [("success", 0)]}
    assert work.read_text() == "done\n"
