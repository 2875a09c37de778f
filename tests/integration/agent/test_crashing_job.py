"""An internal error outside the leader's decisions stops a real agent, and two equal ones disable their job."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.faults.injection import AGENT_MODULE, CAUSE, MARKED, Fault, uid_in
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.notify.loopback import Hook

pytestmark = [pytest.mark.slow, pytest.mark.expects_internal_error]


def test_a_job_that_crashes_the_agent_twice_is_disabled_and_reported(tmp_path):
    fault = Fault(tmp_path / "fault", "core/leader/dispatch.py:Dispatch._spec")
    agent = RealAgent(tmp_path / "data", "--name", "db1", "--notify-local", "127.0.0.1")
    agent.module = AGENT_MODULE
    with Hook() as hook:
        try:
            agent.start(**fault.variables)
            agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url})
            agent.add(MARKED, schedule="* * * * * *", concurrency="allow")
            fault.arm(uid_in(agent.directory))
            for _ in range(2):
                wait_for(lambda: not agent.running, "a crash")
                assert agent.process.returncode == 1
                with suppress(AssertionError):  # it may crash before it is ready
                    agent.start(**fault.variables)

            wait_for(lambda: any(CAUSE in request.body.decode() for request in hook.requests), "the notification")
            job = agent.call("GET", f"/v1/jobs/{MARKED}")
            assert (job["disabled"], job["health"]["status"], job["health"]["needs_attention"]) == (
                True,
                "unrunnable",
                True,
            )
            reason = f"The job was disabled, because it crashed the agent on db1 twice: {CAUSE}."
            assert job["health"]["reason"] == reason
            assert agent.log.replace('\\"', '"').count(f'internal error in the job "{MARKED}": {CAUSE}') == 2

            agent.add("other", schedule="* * * * * *")
            wait_for(lambda: agent.call("GET", "/v1/jobs/other")["success_count"], "a run of another job")
        finally:
            if agent.running:
                agent.kill()
