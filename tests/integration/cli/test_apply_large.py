"""`apply` splits a large file into several requests, and still warns about the order of parents as for a small one."""

from __future__ import annotations

import json
import re

import pytest

from meshcron.cli.files.apply import SENT_JOBS_MAX
from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

WARNING = "changes the order of the parents"

OTHER_JOBS = [
    {"name": f"other-{number:03}", "schedule": "@manually", "command": "true"} for number in range(SENT_JOBS_MAX)
]


def parent(name, hour, timezone="UTC"):
    return {"name": name, "schedule": f"0 {hour} * * *", "timezone": timezone, "command": "true", "disabled": True}


@pytest.mark.parametrize("has_child", [True, False], ids=["child in the file", "child only stored"])
@pytest.mark.parametrize(
    ("hours", "timezone", "warnings"),
    [((1, 5), "Asia/Tokyo", 0), ((8, 2), "UTC", 1)],
    ids=["both in another zone", "reversed only by both edits"],
)
def test_jobs_between_two_parents_do_not_affect_the_warning(agent, cli, tmp_path, has_child, hours, timezone, warnings):
    child = {"name": "report", "command": "true", "parent_jobs": ["dump", "sync"]}
    agent.call("POST", "/v1/apply", {"jobs": [parent("dump", 1), *OTHER_JOBS, parent("sync", 5), child]})
    dump, sync = (parent(name, hour, timezone) for name, hour in zip(("dump", "sync"), hours, strict=True))

    def dry_run(jobs):
        (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs + [child] * has_child}))
        result = cli("apply", str(tmp_path / "jobs.json"), "--dry-run", "--json")
        assert [change["name"] for change in json.loads(result.stdout)][: len(jobs)] == [job["name"] for job in jobs]
        return result.stderr.count(WARNING)

    assert (dry_run([dump, sync]), dry_run([dump, *OTHER_JOBS, sync])) == (warnings, warnings)


def test_a_family_that_needs_several_requests_is_checked_and_stored(agent, cli, tmp_path):
    """Its scheduled jobs come first, so they share a request even if other jobs have almost filled the previous one."""
    children = [{"name": f"ship-{number}", "command": "true", "parent_jobs": ["pack", "push"]} for number in range(60)]

    def apply(timezone):
        jobs = [*OTHER_JOBS[1:], parent("pack", 1, timezone), parent("push", 5, timezone), *children]
        (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs}))
        return cli("apply", str(tmp_path / "jobs.json"))

    apply("UTC")
    assert {child["name"] for child in children} <= set(agent.jobs())
    result = apply("Asia/Tokyo")
    assert ("2 changed" in result.stdout, WARNING in result.stderr) == (True, False)


def test_the_errors_of_a_large_file_keep_their_order(agent, cli, tmp_path):
    child = {"name": "last", "command": "true", "parent_jobs": ["first", "third"]}
    agent.call("POST", "/v1/apply", {"jobs": [parent("first", 1), parent("third", 5), child]})
    first, second, third = (parent(name, 25) for name in ("first", "second", "third"))
    (tmp_path / "jobs.json").write_text(json.dumps({"jobs": [first, second, *OTHER_JOBS, third]}))
    errors = cli("apply", str(tmp_path / "jobs.json"), code=2).stderr
    assert re.findall(r"(\w+): schedule: ", errors) == ["first", "second", "third"]
