"""Two Unix users manage their own jobs on an agent that runs as root."""

from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from click.testing import CliRunner

from meshcron.cli.root import root
from meshcron.runtime.processes.kept_outputs import WRITTEN_PER_USER_MAX
from meshcron.service.ownership import JOBS_MAX
from tests.integration.agent.commands import cli
from tests.integration.agent.http_site import site
from tests.integration.agent.real_agent import ROOT, RealAgent, environment, wait_for
from tests.unit.api.api_client import Client

__all__ = ["site"]

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="needs root: to become other users")]


class User:
    def __init__(self, agent, name):
        self.agent, self.name = agent, name
        self.secret = cli("token", "add", name, "--user", name, "--data-dir", agent.directory).split()[0]

    def __call__(self, command, *args, code=0):
        """Runs a command with the user's token."""
        variables = {"MESHCRON_TOKEN": self.secret, "MESHCRON_URL": self.agent.url}
        result = CliRunner().invoke(root, [*command.split(), *map(str, args)], env=variables)
        assert result.exit_code == code, result.output
        return result.output

    def call(self, method, path, body=None):
        return Client(self.agent.client.port, self.secret)(method, path, body)

    def jobs(self):
        return [job["name"] for job in self.call("GET", "/v1/jobs").json]


@pytest.fixture
def agent(tmp_path):
    agent = RealAgent(tmp_path / "data", "--run-as", "daemon", "--run-as", "nobody", "--slots", "16")
    agent.start()
    agent.add("roots", "id -un")
    yield agent
    for execution in agent.call("GET", "/v1/busy"):
        agent.call("POST", f"/v1/jobs/{execution['job_name']}/kill")
    agent.kill()


def test_each_user_imports_runs_and_sees_only_their_own_jobs(agent, site, tmp_path):
    users = [User(agent, "daemon"), User(agent, "nobody")]
    for user in users:
        crontab, job = tmp_path / user.name, f"{user.name}-one"
        crontab.write_text(f"HOME=/\nAPI_TOKEN=hunter2\n0 3 1 1 * {user.name}=1 id -un\n")
        plan = user("import crontab", crontab, "--user", user.name, "--take-over", "--yes")
        assert "API_TOKEN stays a variable" in plan
        [imported] = user.jobs()
        user("rename", imported, job)
        assert user("run", job, "--wait") == user("output", job) == f"{user.name}\n"
        user("add", f"{user.name}-web", "@yearly", "--http", f"{site.url}/{user.name}")
        user("run", f"{user.name}-web", "--wait")
        for command in ("show", "pause", "resume", "disable", "enable", "history"):
            user(command, job)
        user("import crontab", crontab, "--user", user.name, "--give-back", "--yes")
    assert [path for _, path, *_ in site.asked] == ["/daemon", "/nobody"]

    agent.kill()
    agent.start()
    daemon, nobody = users
    for listing in (daemon("ls"), daemon("history"), daemon("export")):
        assert ("daemon-web" in listing, "nobody" in listing, "roots" in listing) == (True, False, False)
    for command in ("show", "run", "output", "pause", "disable", "kill", "rm"):
        nobody(command, "daemon-one", code=3)
    assert "can only manage the jobs of the user nobody" in nobody("exec --all -- id", code=5)
    assert "of a Unix user cannot sign in" in nobody("ui --no-open", code=5)

    variables = environment(MESHCRON_URL=agent.url, MESHCRON_TOKEN=nobody.secret)
    for script, *args in (("job-add", "scripted", "@yearly", "true"), ("job-run", "--wait", "scripted")):
        subprocess.run([ROOT / "scripts" / script, *args], env=variables, check=True, capture_output=True)

    exported = tmp_path / "jobs.yaml"
    export = CliRunner().invoke(root, ["export", "--data-dir", str(agent.directory)])
    assert export.stderr == "Jobs of users that are left out: 5. A backup has all jobs.\n"
    exported.write_text(export.stdout)
    daemon("rm", "daemon-web")
    cli("apply", exported, "--prune", "--yes", "--data-dir", agent.directory)
    exported.write_text(exported.read_text().partition("jobs:")[0] + "jobs: []\n")
    cli("apply", exported, "--prune", "--yes", "--data-dir", agent.directory)
    assert agent.jobs() == ["daemon-one", "nobody-one", "nobody-web", "scripted"]


def test_the_commands_for_tokens_say_how_to_save_one_and_which_jobs_remain(agent):
    def token(*args):
        return CliRunner().invoke(root, ["token", *args, "--data-dir", str(agent.directory)]).stderr

    nobody = User(agent, "nobody")
    nobody("add", "left", "@yearly", "--", "true")
    nobody("add", "off", "@yearly", "--disabled", "--", "true")
    assert nobody("add x @yearly --skip holidays -- true", code=2).endswith("'holidays'; ask an admin\n")
    assert "(umask 077; mkdir -p ~/.config/meshcron && head" in token("add", "second", "--user", "nobody")
    assert token("rm", "second") == ""
    assert 'these jobs still run as nobody: left. Disable or delete them; "meshcron ls --user' in token("rm", "nobody")


def test_a_user_whose_jobs_all_hang_delays_nobody_else(agent):
    hanging, other = User(agent, "daemon"), User(agent, "nobody")

    def add(number):
        job = {"name": f"hang-{number}", "schedule": "@manually", "command": "exec sleep 600", "cwd": "/"}
        return hanging.call("POST", "/v1/jobs?runoncreate=true", job).status

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(add, range(JOBS_MAX + 8))) == [201] * JOBS_MAX + [400] * 8
    wait_for(lambda: "user daemon has" in hanging.call("GET", "/v1/history").body.decode(), "a run that waits")
    other("add", "quick", "@manually", "--cwd", "/", "--", "id -un")
    assert other("run", "quick", "--wait") == "nobody\n"
    assert cli("run", "roots", "--wait", "--data-dir", agent.directory) == "root\n"
    for name in reversed(hanging.jobs()):
        hanging.call("POST", f"/v1/jobs/{name}/kill")
    wait_for(lambda: not agent.call("GET", "/v1/busy"), "the end of all runs")


def test_a_repeated_request_shows_nothing_of_a_later_job_with_the_same_name(agent):
    client, key = Client(agent.client.port, User(agent, "nobody").secret), {"Idempotency-Key": "once"}
    job = {"name": "reused", "schedule": "@manually", "command": "true"}
    assert [client("POST", "/v1/jobs", job, key).status, client("DELETE", "/v1/jobs/reused").status] == [201, 200]
    agent.add("reused", schedule="@yearly")
    assert client("POST", "/v1/jobs", job | {"name": "other"}, key).error["field"] == "name"


def test_the_daemons_of_a_user_hold_a_limited_number_of_outputs(agent):
    user, count = User(agent, "nobody"), WRITTEN_PER_USER_MAX + 10
    user("add", "daemons", "@manually", "--", "sleep 600 &")
    for _ in range(count):
        user.call("POST", "/v1/jobs/daemons/run")
    try:
        wait_for(lambda: user.call("GET", "/v1/jobs/daemons").json["success_count"] == count, "all runs")
        written = agent.directory / "executions" / "written"
        wait_for(lambda: len(list(written.iterdir())) == WRITTEN_PER_USER_MAX, "the end of the other copiers")
    finally:
        for child in psutil.Process(agent.process.pid).children():
            if child.name() == "sleep":
                child.kill()
