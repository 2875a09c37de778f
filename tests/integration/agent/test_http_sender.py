"""A real agent is killed at each step of a request in the sender."""

from __future__ import annotations

import pytest

from tests.integration.agent.barriers import closed_barrier
from tests.integration.agent.http_site import agent, site
from tests.integration.agent.real_agent import wait_for
from tests.integration.runtime.http_paths import senders_of
from tests.integration.runtime.job_processes import alive

__all__ = ["agent", "site"]

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("step", ["queued", "sent"])
def test_the_sender_outlives_the_agent_and_the_next_agent_adopts_the_request(agent, site, step):
    agent.add("first", "", executor="http", executor_config={"url": site.url})
    agent.call("POST", "/v1/jobs/first?wait=20")
    [sender] = senders_of(agent.process.pid)
    site.asked.clear()
    agent.add(step, "", executor="http", executor_config={"url": f"{site.url}/held"})
    if step == "queued":
        sender.suspend()
    agent.call("POST", f"/v1/jobs/{step}")
    wait_for(lambda: [execution["status"] for execution in agent.executions(step)] == ["running"])
    wait_for(lambda: step == "queued" or site.asked)
    agent.kill()
    agent.start()
    sender.resume()
    site.release.set()
    wait_for(lambda: agent.executions(step)[0]["status"] != "running")
    [execution] = agent.executions(step)
    assert (execution["status"], execution["output"], len(site.asked)) == ("success", "HTTP 200 OK\ndone\n", 1)
    wait_for(lambda: not alive(sender.pid), "the exit of the sender")


def test_a_request_that_waits_at_the_start_barrier_is_sent_once_without_its_agent(agent, site):
    def sent():
        return [path.partition("?")[2] for _, path, _, _ in site.asked]

    def statuses():
        return [execution["status"] for execution in agent.executions("timed")]

    config = {"url": site.url + "/held?${MESHCRON_EXECUTION}"}
    # Without a timeout, a request that the site holds would fail after 30 s.
    agent.add("timed", "", "@every 2s", executor="http", executor_config=config, timeout="10m")
    with closed_barrier(agent) as orphans:
        assert senders_of(agent.process.pid)
        agent.kill()
        assert not orphans <= set(sent())
    wait_for(lambda: orphans <= set(sent()), "a request without the agent")
    agent.start()
    agent.call("PATCH", "/v1/jobs/timed", {"disabled": True})
    site.release.set()
    wait_for(lambda: statuses().count("success") == len(sent()), "a success for each request")
    assert len(set(sent())) == len(sent())
