"""`meshcron acknowledge`. tests/browser/test_outage.py runs it against a real agent."""

import json

import pytest

from tests.unit.cli.conftest import Reply, refused


def test_json_is_a_job_for_one_name_and_a_list_for_several(cli, agent):
    for name in "ab":
        agent.will_respond("POST", f"/v1/jobs/{name}/seen", *[Reply(200, {"name": name})] * 2)
    assert json.loads(cli("acknowledge", "a", "--json").stdout) == {"name": "a"}
    assert json.loads(cli("acknowledge", "a", "b", "--json").stdout) == [{"name": "a"}, {"name": "b"}]


@pytest.mark.parametrize(
    ("reply", "code"),
    [
        (refused(409, "conflict", "the job 'a' is being changed by another request"), 2),
        (refused(403, "forbidden", "no"), 5),
    ],
)
def test_a_refusal_is_not_reported_as_a_job_without_problems(cli, agent, reply, code):
    agent.will_respond("POST", "/v1/jobs/a/seen", reply)
    result = cli("acknowledge", "a")
    assert (result.exit_code, result.stdout) == (code, "")
