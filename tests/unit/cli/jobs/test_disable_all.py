"""`disable --all` sends many jobs in each request."""

from __future__ import annotations

from meshcron.cli.jobs.jobs import SWITCHED_AT_ONCE
from tests.unit.cli.conftest import Reply, make_job


def test_the_jobs_are_disabled_in_batches(cli, agent):
    names = [f"job-{number}" for number in range(SWITCHED_AT_ONCE + 1)]
    agent.jobs |= {name: make_job(name) for name in names}
    *first, last = (make_job(name, disabled=True) for name in names)
    rest = {"jobs": [last], "open": {last["name"]: ["7-x"]}, "warnings": ["web1 is offline"]}
    agent.will_respond("POST", "/v1/toggle", Reply(200, {"jobs": first, "open": {}}), Reply(200, rest))
    result = cli("disable", "--all")
    assert [request.body for request in agent.requests[1:]] == [
        {"jobs": batch, "disabled": True} for batch in (names[:-1], names[-1:])
    ]
    assert result.stdout == "\n".join(f'Disabled job "{name}".' for name in names) + " Still running: 7-x\n"
    assert "web1 is offline" in result.stderr
