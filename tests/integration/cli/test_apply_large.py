"""`apply` splits a large file into several requests."""

from __future__ import annotations

import json
import re

from meshcron.cli.files.apply import SENT_JOBS_MAX
from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

OTHER_JOBS = [
    {"name": f"other-{number:03}", "schedule": "@manually", "command": "true"} for number in range(SENT_JOBS_MAX)
]


def parent(name, hour, timezone="UTC"):
    return {"name": name, "schedule": f"0 {hour} * * *", "timezone": timezone, "command": "true", "disabled": True}


def test_a_family_that_needs_several_requests_is_checked_and_stored(agent, cli, tmp_path):
    children = [{"name": f"ship-{number}", "command": "true", "parent_jobs": ["pack", "push"]} for number in range(60)]

    def apply(timezone):
        jobs = [*OTHER_JOBS[1:], parent("pack", 1, timezone), parent("push", 5, timezone), *children]
        (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs}))
        return cli("apply", str(tmp_path / "jobs.json"))

    apply("UTC")
    assert {child["name"] for child in children} <= set(agent.jobs())
    assert "2 changed" in apply("Asia/Tokyo").stdout


def test_the_errors_of_a_large_file_keep_their_order(agent, cli, tmp_path):
    child = {"name": "last", "command": "true", "parent_jobs": ["first", "third"]}
    agent.call("POST", "/v1/apply", {"jobs": [parent("first", 1), parent("third", 5), child]})
    first, second, third = (parent(name, 25) for name in ("first", "second", "third"))
    (tmp_path / "jobs.json").write_text(json.dumps({"jobs": [first, second, *OTHER_JOBS, third]}))
    errors = cli("apply", str(tmp_path / "jobs.json"), code=2).stderr
    assert re.findall(r"(\w+): schedule: ", errors) == ["first", "second", "third"]
