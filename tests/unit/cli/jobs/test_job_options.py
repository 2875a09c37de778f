"""The options of `add` and `set` beside agents of earlier releases."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.cli.jobs import job_options
from meshcron.domain.job_fields import FIELDS
from tests.unit.cli.conftest import Reply, make_job

STATUS = {
    3: {"agent": {"name": "nas"}, "mesh": {}},
    4: {"agent": {"name": "nas"}, "mesh": {"ledger": "embedded"}},
    5: {"agent": {"name": "nas", "protocol": 5}, "mesh": {"ledger": "embedded"}},
}
"""What the status of each release shows of its protocol."""


@pytest.mark.parametrize("command", [("add", "new", "@daily"), ("set", "old")])
@pytest.mark.parametrize("supported", STATUS)
@pytest.mark.parametrize("needed", [4, 5, 6])
def test_a_field_is_not_sent_to_an_agent_that_would_drop_it(cli, agent, monkeypatch, command, supported, needed):
    """An agent ignores unknown fields, and would save the job without it."""
    later = [replace(field, protocol=needed) if field.key == "pause_after" else field for field in FIELDS]
    monkeypatch.setattr(job_options, "FIELDS", later)
    agent.jobs["old"] = make_job("old")
    agent.will_answer("GET", "/v1/", Reply(200, STATUS[supported]))
    result = cli(*command, "--pause-after", "3", "--", "true")
    written = [request for request in agent.requests if request.method != "GET"]
    if needed <= supported:
        assert (result.exit_code, [request.body["pause_after"] for request in written]) == (0, [3])
    else:
        assert (result.exit_code, written) == (2, [])
        assert "--pause-after needs a newer version of meshcron on nas" in result.stderr
