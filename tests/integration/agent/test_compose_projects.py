"""A Compose project that was renamed, with a stand-in for Docker."""

import pytest

from tests.fake_engine import compose_labels, fake_engine
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    path = tmp_path_factory.mktemp("compose")
    fake_engine(path / "docker", {"postgres": compose_labels("immich", "db")})
    real = RealAgent(path / "data")
    real.start(PATH=str(path))
    yield real
    real.stop()


def test_a_run_waits_for_its_renamed_project_and_proposes_the_running_container(agent):
    options = ("--data-dir", agent.directory)
    agent.call("POST", "/v1/jobs", {"name": "old", "schedule": "@yearly", "command": "true", "container": "shop/db"})
    doctor = cli("doctor", *options)
    assert "immich/db is running as postgres" in doctor
    assert "only if its project was renamed" in doctor
    assert "meshcron set old" not in doctor
    cli("run", "old", *options)
    wait_for(lambda: "; if its project was renamed, use immich/db)" in cli("history", "old", *options), "the reason")
