"""A real agent stays within its budgets: the function calls of a request, and the processes of a run."""

from __future__ import annotations

import os
import re
import subprocess
from itertools import pairwise

import pytest

from tests.calls import assert_within_budget
from tests.integration.agent.real_agent import RealAgent, wait_for

pytestmark = pytest.mark.slow

REPEATS = 20
PID_NAMESPACE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")


@pytest.fixture
def counting(tmp_path):
    """An agent with one slot, which logs the calls of each request."""
    agent = RealAgent(tmp_path / "data", "--slots", "1")
    agent.module = "tests.integration.agent.counted_requests"
    agent.start()
    yield agent
    agent.stop()


def fewest_calls(agent, requests):
    """The lowest count of these requests. Others include the agent's periodic work, or fill a cache."""
    for request in requests:
        agent.call(*request)
    agent.call("GET", "/v1/leader")  # its response proves that the last request is logged
    counts = re.findall(r"^calls of (\S+ \S+): (\d+)$", agent.log, re.MULTILINE)
    sent = {f"{method} {path}" for method, path, *_ in requests}
    return min([int(calls) for request, calls in counts if request in sent][-len(requests) :])


def calls_of_get(agent, path):
    return fewest_calls(agent, [("GET", path)] * REPEATS)


def calls_of_pages(agent, starts, size):
    """The lowest count among the pages of the job list that begin at `starts`."""
    return fewest_calls(agent, [("GET", f"/v1/jobs?_start={start}&_end={start + size}") for start in starts])


def add_and_run(agent, numbers):
    for number in numbers:
        agent.add(f"job-{number}", schedule="@every 24h", start_deadline="1h")
        assert agent.call("POST", f"/v1/jobs/job-{number}/run?wait=20")["status"] == "success"


def test_reading_and_listing_jobs_stay_within_their_budgets(counting):
    """With `?pretty`, a list renders every job. Otherwise a repeated list takes them from the cache."""
    paths = {"a listed job": "/v1/jobs?pretty", "a job of a repeated list": "/v1/jobs"}
    add_and_run(counting, range(1))
    assert_within_budget("a GET of a job", calls_of_get(counting, "/v1/jobs/job-0"))
    with_one_job = {budget: calls_of_get(counting, path) for budget, path in paths.items()}
    add_and_run(counting, range(1, 41))
    for budget, path in paths.items():
        assert_within_budget(budget, (calls_of_get(counting, path) - with_one_job[budget]) / 40)


def test_a_first_list_stays_within_its_budget(counting):
    """Each job is on only one page, so none comes from the cache."""
    add_and_run(counting, range(41))
    with_one_job = calls_of_pages(counting, range(5), size=1)
    with_nine_jobs = calls_of_pages(counting, range(5, 41, 9), size=9)
    assert_within_budget("a job of a first list", (with_nine_jobs - with_one_job) / 8)


def test_creating_a_job_stays_within_its_budget(counting):
    """The count includes the core's calls for the commit, but not those of the thread that writes to the disk."""
    job = {"schedule": "@every 24h", "command": "/usr/bin/uptime", "owner": "Ops team"}
    requests = [("POST", "/v1/jobs", job | {"name": f"job-{number}"}) for number in range(REPEATS)]
    assert_within_budget("a POST of a job", fewest_calls(counting, requests))


def test_listing_a_job_with_a_backlog_stays_within_its_budget(counting):
    add_and_run(counting, range(1))
    counting.add("blocker", f"while kill -0 {counting.process.pid}; do sleep 0.2; done")
    counting.call("POST", "/v1/jobs/blocker/run")
    wait_for(lambda: counting.call("GET", "/v1/jobs/blocker")["status"] == "running")
    calls = []
    for _ in range(2):
        for _ in range(40):
            counting.call("POST", "/v1/jobs/job-0/run")
        calls.append(calls_of_get(counting, "/v1/jobs"))
    assert counting.call("GET", "/v1/")["mesh"]["open_executions"] == 81
    assert_within_budget("a queued run of a listed job", (calls[1] - calls[0]) / 40)


def test_a_run_costs_three_processes(tmp_path):
    """They are the trampoline, the job's shell and the copier of its output. In a PID namespace, process IDs are
    consecutive. A new thread of the agent also takes one, so the smallest step counts."""
    if os.geteuid() or subprocess.run([*PID_NAMESPACE, "true"], check=False).returncode:
        pytest.skip("needs root, for a PID namespace")
    agent = RealAgent(tmp_path / "data", before=PID_NAMESPACE)
    agent.start()
    try:
        agent.add("job", "echo $$")
        for _ in range(10):
            agent.call("POST", "/v1/jobs/job/run?wait=20")
        pids = [int(one["output"]) for one in agent.executions("job")]
    finally:
        agent.kill()
    assert min(later - earlier for earlier, later in pairwise(pids)) == 3
