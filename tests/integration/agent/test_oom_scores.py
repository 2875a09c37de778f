"""However a job's process starts, its `oom_score_adj` is above the agent's. vm/test_pressure.py exhausts the memory."""

import os

import psutil
import pytest

from tests.fake_engine import fake_engine
from tests.integration.agent.http_site import site
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.runtime.http_paths import ENV, PATHS, SENDER, is_sender
from tests.oom_scores import SHOW_SCORE, assert_is_job_score, score_of
from tests.users import OTHER_USER

__all__ = ["site"]

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    directory = tmp_path_factory.mktemp("oom")
    fake_engine(directory / "docker", {"db": {}})
    (directory / "docker.exec").write_text(f"/bin/{SHOW_SCORE}")
    real = RealAgent(directory / "data", "--run-as", OTHER_USER)
    real.start(PATH=str(directory))
    yield real
    real.stop()


def output_of(agent, job, command, **fields):
    agent.add(job, command, **fields)
    agent.call("POST", f"/v1/jobs/{job}")
    return wait_for(lambda: [one["output"] for one in agent.executions(job) if one["status"] == "success"], job)[0]


@pytest.mark.parametrize(
    ("job", "fields"),
    [
        ("shell", {}),
        ("no-shell", {"shell": False}),
        ("container", {"container": "db"}),
        pytest.param(
            "user", {"run_as_user": OTHER_USER}, marks=pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
        ),
    ],
)
def test_a_command_has_the_score_of_jobs(agent, job, fields):
    assert_is_job_score(int(output_of(agent, job, SHOW_SCORE, **fields)), agent.process.pid)


def test_an_only_if_check_has_the_score_of_jobs(agent, tmp_path):
    output = output_of(agent, "check", f"cat {tmp_path}/score", only_if=f"{SHOW_SCORE} >{tmp_path}/score")
    assert_is_job_score(int(output), agent.process.pid)


@pytest.mark.parametrize("path", PATHS)
def test_the_sender_of_an_http_request_has_the_score_of_jobs(agent, site, path):
    agent.add(path, "", executor="http", executor_config={"url": f"{site.url}/held"}, env=ENV[path])
    agent.call("POST", f"/v1/jobs/{path}")
    wait_for(lambda: site.asked)
    [sender] = {one.pid for one in psutil.net_connections("tcp4") if one.pid and one.raddr == site.server_address}
    assert is_sender(psutil.Process(sender)) == (path == SENDER)
    assert_is_job_score(score_of(sender), agent.process.pid)
