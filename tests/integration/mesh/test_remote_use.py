"""What an administrator of several servers gets from a leader, a follower and a worker: the API, advice and the log."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import closing

import pytest

from tests.integration.agent.real_agent import ROOT, environment, meshcron, wait_for
from tests.integration.mesh.real_cluster import RealCluster
from tests.ports import free_ports
from tests.programs import required

pytestmark = pytest.mark.slow

NAMES = ("leader", "follower", "worker")

ADDRESS = "127.0.0.2"
"""Stands for a LAN address, because an agent listens on it only with the setting `http`."""

REMEDY = "meshcron token add NAME --role editor"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(RealCluster(tmp_path_factory.mktemp("remote"), NAMES)) as real:
        real["worker"].flags += ("--voter", "never", "--log-level", "debug")
        for agent, port in zip(real.agents, free_ports([ADDRESS], 3), strict=True):
            agent.flags += ("--http", f"{ADDRESS}:{port}", "--api-names", f"{agent.name}.example.org")
            agent.flags += ("--log-format", "json")
            agent.start()
            wait_for(lambda agent=agent: curl(agent, "/ready")[0] == 200, f"{agent.name} is ready", 60)
        yield real


@pytest.fixture(scope="module")
def token(cluster):
    return cli(cluster["leader"], "token", "add", "ci", "--role", "editor").stdout.strip()


def cli(agent, *args, **variables):
    return meshcron(*args, MESHCRON_DATA_DIR=str(agent.directory), **variables)


def curl(agent, path, *args, domain="example.org"):
    """The status and the body of a request to the agent's full name."""
    command = [required("curl"), "-q", "-s", "-w", "%{http_code}", "--noproxy", "*", "--connect-to", f"::{ADDRESS}:"]
    url = agent.url.replace(ADDRESS, f"{agent.name}.{domain}") + path
    output = subprocess.check_output([*command, *args, url], text=True)
    return int(output[-3:]), output[:-3]


def add(agent, token, **job):
    body = json.dumps({"schedule": "@manually", **job})
    assert curl(agent, "/v1/jobs", "--oauth2-bearer", token, "-d", body)[0] == 201


@pytest.mark.parametrize("name", NAMES)
def test_a_cluster_token_works_under_the_full_name_of_every_agent(cluster, token, name, tmp_path):
    agent, netrc = cluster[name], tmp_path / "netrc"
    printed = cli(agent, "token", "netrc", MESHCRON_TOKEN=token)
    netrc.write_text(printed.stdout)
    assert printed.stderr == ""
    add(agent, token, name=f"via-{name}", command="true")
    assert curl(agent, f"/v1/jobs/via-{name}", "--netrc-file", netrc)[0] == 200
    status, body = curl(agent, "/v1/", "--oauth2-bearer", token, domain="example.net")
    assert (status, f"--api-names {name}.example.net" in body) == (403, True)


@pytest.mark.parametrize("name", NAMES[1:])
def test_the_token_of_another_agent_is_rejected_with_the_remedy(cluster, name):
    agent, foreign = cluster[name], cluster["leader"].token
    for path in ("/v1/", "/v1/jobs"):
        for args in ((), ("--oauth2-bearer", foreign)):
            status, body = curl(agent, path, *args)
            assert (status, REMEDY in body) == (401, True), body
    listed = cli(agent, "ls", MESHCRON_TOKEN=foreign)
    assert (listed.returncode, REMEDY in listed.stderr) == (5, True)


def test_token_netrc_says_that_the_agents_own_token_is_not_for_other_agents(cluster):
    assert cli(cluster["leader"], "token", "netrc").stderr.startswith("Only this machine's agent accepts this token;")


def test_each_agent_logs_its_own_failures_and_at_debug_level_its_successes(cluster, token):
    runs = {}
    for job, code in (("good", 0), ("bad", 3)):
        add(cluster["leader"], token, name=job, command=f"echo hush $WORD; exit {code}", env={"WORD": "hush"})
        runs[job] = json.loads(cli(cluster["leader"], "run", job, "--wait", "--json").stdout)[0]["run_id"]
    common = {"event": "run ended", "attempt": 1}
    good = common | {"level": "debug", "job": "good", "run": runs["good"], "status": "success", "exit_code": 0}
    bad = common | {"level": "info", "job": "bad", "run": runs["bad"], "status": "failed", "exit_code": 3}
    for agent in cluster.agents:
        lines = [json.loads(line) for line in agent.log.splitlines() if any(run in line for run in runs.values())]
        for line in lines:
            del line["timestamp"]
            assert line.pop("duration_seconds") >= 0
        assert lines == ([good, bad] if agent.name == "worker" else [bad])
        assert "hush" not in agent.log


@pytest.mark.parametrize("name", NAMES[1:])
def test_apply_warns_of_a_parent_on_several_machines(cluster, token, name):
    def warnings(source, *jobs):
        done = cli(cluster[name], "apply", "-", "--source", source, stdin=json.dumps(jobs), MESHCRON_TOKEN=token)
        assert done.returncode == 0, done.stderr
        return done.stderr

    dump = {"name": f"dump-{name}", "schedule": "@manually", "command": "true"}
    upload = {"name": f"upload-{name}", "command": "true", "parent_jobs": [dump["name"]], "on_parent": True}
    assert "runs on none of them" in warnings("web", dump, upload)


def test_add_and_doctor_warn_of_a_parent_on_several_machines(cluster, token):
    agent, warning = cluster["follower"], 'if "dump" fails on one of its machines, "upload" runs on none of them'
    add(agent, token, name="dump", command="true")
    assert warning in cli(agent, "add", "upload", "--parent", "dump", "--on-parent", "--", "true").stderr
    assert warning in cli(agent, "doctor").stdout


def test_the_documented_pipeline_deletes_nothing_if_its_generator_fails(cluster, token, tmp_path):
    [pipeline] = re.findall(
        r"```bash\n(\./generate-jobs.*?)```", (ROOT / "docs/jobs-as-files.md").read_text(), re.DOTALL
    )
    script = f'meshcron() {{ "{sys.executable}" -m meshcron "$@"; }}\n{pipeline}'
    agent, generator = cluster["worker"], tmp_path / "generate-jobs"
    variables = environment(MESHCRON_URL=agent.url, MESHCRON_TOKEN=token)
    generator.touch(mode=0o700)
    job = "echo '{name: %s, schedule: \"@manually\", command: x}'"
    for body, code in ((job % "kept", 0), (job % "partial" + "; exit 1", 1), ("", 2)):
        generator.write_text(f"#!/bin/sh\n{body}\n")
        assert subprocess.call(["bash", "-c", script], cwd=tmp_path, env=variables) == code
        assert curl(agent, "/v1/jobs/kept", "--oauth2-bearer", token)[0] == 200
