"""Timeouts on an agent whose clocks a test moves (tests/shared_clock.py)."""

from __future__ import annotations

import pytest

from tests import shared_clock
from tests.integration.agent.real_agent import RealAgent, wait_for

HOUR = 3600


@pytest.fixture
def clock(tmp_path):
    return shared_clock.SharedClock(tmp_path / "clock")


@pytest.fixture
def agent(tmp_path, clock):
    """An agent whose clocks have jumped by a day."""
    made = RealAgent(tmp_path / "data", "--name", "one")
    made.module = shared_clock.MODULE
    try:
        made.start(**{shared_clock.VARIABLE: str(clock.file)})
        made.add("job")
        clock.jump_to(clock.now() + 24 * HOUR)
        yield made
    finally:
        made.kill()


def wait_for_status(agent, name, status):
    wait_for(lambda: [one["status"] for one in agent.executions(name)] == [status], f"the status {status} of {name}")


def test_the_timeout_of_a_manual_run_counts_only_the_jumps_after_its_start(agent, clock):
    for name, command in (("long", "sleep 60"), ("short", "sleep 0.5")):
        agent.add(name, command, timeout="1h")
        agent.call("POST", f"/v1/jobs/{name}/run")
    wait_for_status(agent, "short", "success")
    wait_for_status(agent, "long", "running")
    clock.jump_to(clock.now() + HOUR)
    wait_for_status(agent, "long", "timeout")


def test_a_check_passes_after_a_jump(agent):
    agent.add("child", schedule="", parent_job="job", only_if="sleep 0.5")
    agent.call("POST", "/v1/jobs/job/run")
    wait_for_status(agent, "child", "success")
