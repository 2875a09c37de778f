"""A real agent is killed at each step of a forked http job."""

from __future__ import annotations

from contextlib import suppress

import psutil
import pytest

from tests.integration.agent.barriers import closed_barrier
from tests.integration.agent.http_site import agent, site
from tests.integration.agent.real_agent import wait_for
from tests.integration.runtime.http_paths import FORK, PROGRAM, forks_of, is_fork
from tests.integration.runtime.job_processes import alive

__all__ = ["agent", "site"]

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("step", "path"), [("queued", PROGRAM), ("sent", FORK)])
def test_the_server_dies_with_the_agent_and_the_next_agent_adopts_the_job(agent, site, step, path):
    agent.add("warm", "", executor="http", executor_config={"url": site.url})
    for _ in range(2):
        agent.call("POST", "/v1/jobs/warm?wait=20")
    wait_for(lambda: [one.children() for one in forks_of(agent.process.pid)] == [[]])
    [server] = forks_of(agent.process.pid)
    site.asked.clear()
    agent.add(step, "", executor="http", executor_config={"url": f"{site.url}/held"})
    if step == "queued":
        server.suspend()
    agent.call("POST", f"/v1/jobs/{step}")
    wait_for(lambda: [one["status"] for one in agent.executions(step)] == ["running"])
    wait_for(lambda: step == "queued" or site.asked)
    senders = [one for one in server.children() if is_fork(one)] if step == "sent" else []
    agent.kill()
    wait_for(lambda: site.asked and not alive(server.pid))
    assert [one.status() != psutil.STATUS_ZOMBIE for one in senders] == [True] * (path == FORK)
    agent.start()
    site.release.set()
    wait_for(lambda: agent.executions(step)[0]["status"] != "running")
    [ran] = agent.executions(step)
    assert (ran["status"], ran["output"], len(site.asked)) == ("success", "HTTP 200 OK\ndone\n", 1)
    assert not forks_of(agent.process.pid)


def test_a_sender_that_waits_at_the_start_barrier_sends_once_without_its_agent(agent, site):
    def connections(sender):
        with suppress(psutil.Error):
            return sender.net_connections("tcp4")

    def sent():
        return [one[1].partition("?")[2] for one in site.asked]

    def statuses():
        return [one["status"] for one in agent.executions("timed")]

    agent.add("first", "", executor="http", executor_config={"url": site.url})
    agent.call("POST", "/v1/jobs/first?wait=20")  # the jobs after it are forked
    site.asked.clear()
    config = {"url": site.url + "/held?${MESHCRON_EXECUTION}"}
    # Without a timeout, a request that the site holds would fail after 30 s.
    agent.add("timed", "", "@every 2s", executor="http", executor_config=config, timeout="10m")
    with closed_barrier(agent) as orphans:
        [server] = forks_of(agent.process.pid)
        senders = wait_for(lambda: [one for one in server.children() if not connections(one)], "a waiting sender")
        agent.kill()
        wait_for(lambda: not alive(server.pid))
        assert not orphans <= set(sent())
    wait_for(lambda: orphans <= set(sent()) and any(map(connections, senders)), "a request without the agent")
    agent.start()
    agent.call("PATCH", "/v1/jobs/timed", {"disabled": True})
    site.release.set()
    wait_for(lambda: statuses().count("success") == len(sent()), "a success for each request")
    assert len(set(sent())) == len(sent())
