"""A reload applies `run_as`, on real agents that run as root."""

from __future__ import annotations

import os
import tomllib

import pytest

from meshcron.cli.base import local
from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import Failure
from meshcron.cli.machine.allowed_users import allow_users
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, meshcron

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root: to become other users")


@pytest.fixture
def file(tmp_path):
    (made := tmp_path / "meshcron.toml").write_text('run_as = ["bin"]\n')
    return made


@pytest.fixture
def agent(tmp_path, file):
    real = RealAgent(tmp_path / "data", "--config", str(file))
    yield real
    if real.running:
        assert real.stop() == 0


def client_of(agent):
    given = local.ConnectionOptions(None, None, agent.directory, {})
    return Client(local.find(given), local_agent=lambda url: local.local_agent(given, url))


def allowed(agent):
    return agent.call("GET", "/v1/members")[0]["facts"].get("meshcron.run_as")


def test_users_are_added_and_removed_without_a_restart(agent, file):
    agent.start()
    here, client = ("--data-dir", agent.directory), client_of(agent)
    agent.add("who", "id -un", run_as_user="nobody", cwd="/")
    allow_users(client, ["root", "bin"])
    assert (file.read_text(), agent.record["config"]["reloads"]) == ('run_as = ["bin"]\n', 0)

    allow_users(client, ["nobody", "root", "daemon"])
    assert tomllib.loads(file.read_text()) == {"run_as": ["bin", "daemon", "nobody"]}
    assert allowed(agent) == "bin,daemon,nobody"
    assert cli("run", "who", "--wait", *here) == "nobody\n"
    assert (agent.directory / "executions/run_as/nobody").exists()

    with pytest.raises(Failure, match="cannot add a,b to run_as: a name with a comma"):
        allow_users(client, ["a,b"])
    with pytest.raises(Failure, match=r"cannot add a b to run_as: .* is not a user name"):
        allow_users(client, ["a b"])
    with pytest.raises(Failure, match=r"cannot add sys to run_as: no agent .* run this on the machine"):
        allow_users(Client(client.endpoint), ["sys"])

    assert "The running agent uses this value." in cli("config", "unset", "run_as", *here)
    assert allowed(agent) is None
    assert "may not run jobs as 'nobody'" in meshcron("run", "who", "--wait", *here).stderr


def test_a_flag_that_overrides_the_file_is_named(agent, file):
    agent.flags += ("--run-as", "daemon")
    agent.start()
    with pytest.raises(Failure, match="cannot add nobody to run_as: the agent was started with --run-as"):
        allow_users(client_of(agent), ["nobody"])
    assert file.read_text() == 'run_as = ["bin"]\n'
