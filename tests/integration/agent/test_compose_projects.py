"""A Compose project whose name is not that of its directory, with a stand-in for Docker."""

import pytest

from meshcron.runtime.containers.engine import DIRECTORY_LABEL, FILES_LABEL
from tests.fake_engine import compose_labels, fake_engine
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    path = tmp_path_factory.mktemp("compose")
    source = {DIRECTORY_LABEL: "/opt/immich-app", FILES_LABEL: "immich-app/compose.yaml,more.yaml"}
    fake_engine(path / "docker", {"postgres": compose_labels("immich", "db") | source})
    real = RealAgent(path / "data")
    real.start(PATH=str(path))
    yield real
    real.stop()


def test_add_and_doctor_take_the_project_from_the_labels_but_a_plain_write_asks_no_machine(agent):
    command, options = "cd /opt/immich-app && docker compose exec db pg_dumpall", ("--data-dir", agent.directory)
    advice = "meshcron set dump --container immich/db -- pg_dumpall"
    assert advice in cli("add", "dump", "@yearly", "--timeout", "1h", *options, "--", command)
    assert advice in cli("doctor", *options)
    [warning] = agent.call("PATCH", "/v1/jobs/dump", {"timeout": "2h"})["warnings"]
    assert warning.endswith(advice.replace("immich", "PROJECT"))


def test_a_run_waits_for_its_renamed_project_and_proposes_the_running_container(agent):
    options = ("--data-dir", agent.directory)
    agent.call("POST", "/v1/jobs", {"name": "old", "schedule": "@yearly", "command": "true", "container": "shop/db"})
    doctor = cli("doctor", *options)
    assert "immich/db is running as postgres" in doctor
    assert "only if its project was renamed" in doctor
    assert "meshcron set old" not in doctor
    cli("run", "old", *options)
    wait_for(lambda: "; if its project was renamed, use immich/db)" in cli("history", "old", *options), "the reason")
