"""A run leaves no interned string behind, because Python 3.12.3 would never free it."""

import re

from tests.integration.agent.real_agent import RealAgent, wait_for


def test_the_id_of_an_execution_is_not_interned(tmp_path):
    agent = RealAgent(tmp_path / "data")
    agent.module = "tests.logged_interning"
    agent.start()
    try:
        agent.call("POST", "/v1/jobs?runoncreate", {"name": "job", "schedule": "@manually", "command": "echo hello"})
        [output] = wait_for(lambda: list(agent.directory.glob("*/kept/*")), "the output of the run")
    finally:
        agent.kill()
    interned = re.findall(r"interned: (.*)", agent.log)
    assert "data" in interned  # from before the agent has started
    assert output.name not in interned
