"""Timeouts and the limit on output hold while a real agent is stopped or dead."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import psutil
import pytest

from meshcron.runtime.processes.output import STAT_BLOCK_BYTES
from meshcron.runtime.processes.watchdog.locks import is_locked, live_outputs, watchdog_lock
from tests.integration.agent.http_site import site
from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.agent.test_adoption import ended, kill, output, running, stop

__all__ = ["site"]

pytestmark = pytest.mark.slow

MIB = 1024 * 1024


def watchdogs(agent: RealAgent) -> list[psutil.Process]:
    """The processes of an agent's watchdog, as a shell or as the program."""
    root = str(agent.directory / "executions")
    found = psutil.process_iter(["environ"])
    return [process for process in found if (process.info["environ"] or {}).get("ROOT") == root]


def stop_after_a_kill_of_the_shell(agent: RealAgent) -> None:
    [shell] = watchdogs(agent)
    shell.kill()
    wait_for(lambda: not watchdogs(agent))
    stop(agent)


@pytest.mark.parametrize("end_agent", [stop, kill, stop_after_a_kill_of_the_shell])
def test_runs_time_out_and_output_is_bounded_without_the_agent(
    agent: RealAgent, site, tmp_path: Path, end_agent: Callable[[RealAgent], None]
) -> None:
    root, down, done = agent.directory / "executions", tmp_path / "down", tmp_path / "done"
    flood = f"{until_there(down)}; yes | head -c {40 * MIB}; touch {done}; {until_there(tmp_path / 'go')}; echo last"
    agent.add("flood", f"echo begun; {flood}", timeout="1h")
    agent.add("sleeps", "echo begun; sleep 600", timeout="3s")
    agent.add("cleans-up", "trap 'exit 0' TERM; echo begun; sleep 600 & wait", timeout="3s")
    agent.add("request", "", executor="http", executor_config={"url": f"{site.url}/held"}, timeout="3s")
    agent.call("POST", "/v1/jobs/flood/run")
    wait_for(partial(running, agent, "flood"))
    [flooded] = root.glob("open/*/output")
    for name in ("request", "sleeps", "cleans-up"):
        agent.call("POST", f"/v1/jobs/{name}/run")
    wait_for(lambda: site.asked and "begun" in output(agent, "sleeps") and "begun" in output(agent, "cleans-up"))

    end_agent(agent)
    down.touch()
    wait_for(done.exists, "the end of the flood")
    wait_for(lambda: flooded.stat().st_blocks * STAT_BLOCK_BYTES <= 11 * MIB, "the output is cut")
    wait_for(lambda: live_outputs(root) == [flooded], "the timeouts", 40)

    agent.start()
    assert not is_locked(watchdog_lock(root))
    (tmp_path / "go").touch()
    records = {name: wait_for(partial(ended, agent, name)) for name in agent.jobs()}
    timeout = "timeout", "it exceeded its timeout of 3 s"
    assert {name: (record["status"], record["reason"]) for name, record in records.items()} == {
        "flood": ("success", ""),
        "sleeps": timeout,
        "cleans-up": timeout,
        "request": timeout,
    }
    assert records["flood"]["output"].endswith("y\nlast\n")

    stop(agent)
    wait_for(lambda: not watchdogs(agent), "the exit of the watchdog")


def test_the_output_of_a_daemon_is_bounded_without_the_agent(agent: RealAgent, tmp_path: Path) -> None:
    down, done, go = tmp_path / "down", tmp_path / "done", tmp_path / "go"
    agent.add("daemon", f"({until_there(down)}; yes | head -c {40 * MIB}; touch {done}; {until_there(go)}) &")
    agent.call("POST", "/v1/jobs/daemon?wait=20")
    [link] = (agent.directory / "executions" / "written").iterdir()
    stop(agent)
    down.touch()
    wait_for(done.exists, "the end of the flood")
    wait_for(lambda: link.stat().st_blocks * STAT_BLOCK_BYTES <= 11 * MIB, "the output is cut")
    go.touch()
    wait_for(lambda: not watchdogs(agent), "the exit of the watchdog")
