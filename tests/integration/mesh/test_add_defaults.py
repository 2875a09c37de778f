"""When and where a job runs that a user in Berlin adds, on real agents in UTC."""

from __future__ import annotations

import json
import shlex

import pytest

from tests.integration.agent.real_agent import meshcron
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster


@pytest.fixture
def cluster(tmp_path):
    real = RealCluster(tmp_path, ["first", "second"])
    try:
        real["first"].start()
        yield real
    finally:
        real.close()


def typed(agent, line):
    return meshcron("--data-dir", agent.directory, *shlex.split(line), TZ="Europe/Berlin")


def next_runs(agent, name):
    return json.loads(typed(agent, f"next {name} --json").stdout)


@pytest.mark.slow
def test_a_job_keeps_its_local_time_and_its_machine_when_another_joins(cluster):
    first, second = cluster.agents
    summer = "--starts-at 2040-07-01 --expires-at 2040-07-02"
    assert typed(first, f"add backup '0 3 * * *' {summer} -- true").returncode == 0
    second.start()
    cluster.heal(1, FORM_SECONDS)

    assert typed(second, f"add backup '30 3 * * *' {summer} --replace -- true").returncode == 0
    assert next_runs(second, "backup") == ["2040-07-01T01:30:00Z", "2040-07-02T01:30:00Z"]
    assert typed(second, "run backup --wait").returncode == 0
    assert [execution["node_name"] for execution in first.executions("backup")] == ["first"]

    refused = typed(second, "add other @daily -- true")
    assert (refused.returncode, "must say where it runs" in refused.stderr, first.jobs()) == (2, True, ["backup"])


@pytest.mark.slow
def test_a_job_runs_from_its_first_to_its_last_day_in_its_own_zone(cluster):
    days = "--tz America/New_York --starts-at 2040-02-01 --expires-at 2040-02-03"
    assert typed(cluster["first"], f"add fair '0 21 * * *' {days} -- true").returncode == 0
    assert next_runs(cluster["first"], "fair") == [f"2040-02-0{day}T02:00:00Z" for day in (2, 3, 4)]
