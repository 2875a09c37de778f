"""The audit log, which records who changed what, is the same on every agent."""

from __future__ import annotations

import os
import pwd

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import meshcron, wait_for


def test_every_agent_knows_who_changed_a_job(cluster):
    """A job is created, changed and deleted through a follower. Every agent has the same audit records, which name that
    follower and the client's address."""
    follower = cluster.followers[0]
    follower.add("audited", "true", timeout="1h")
    follower.call("PATCH", "/v1/jobs/audited", {"timeout": "2h", "retries": 1})
    follower.call("DELETE", "/v1/jobs/audited")
    path = "/v1/audit?name=audited"
    wait_for(lambda: all(len(agent.call("GET", path)) == 3 for agent in cluster.agents))
    deleted, changed, created = records = follower.call("GET", path)
    assert [agent.call("GET", path) for agent in cluster.agents] == [records] * 3
    assert {(one["who"], one["address"], one["agent"]) for one in records} == {
        ("local token", "127.0.0.1", follower.directory.name)
    }
    assert changed["fields"] == {"timeout": ["1h", "2h"], "retries": [None, 1]}
    assert (created["fields"]["command"], deleted["fields"]["command"]) == ([None, "true"], ["true", None])
    assert follower.call("GET", f"{path}&before={deleted['id']}&count=1") == [changed]
    assert follower.call("GET", f"{path}&action=job.create") == [created]
    assert follower.call("GET", f"{path}&who=nobody") == []


def test_a_client_that_drops_fields_is_warned_and_recorded(cluster):
    """A Dkron client reads a job and writes back only the fields that it knows. The response warns of the dropped
    fields, and the audit log keeps their old values."""
    follower = cluster.followers[0]
    follower.add("rolling", "true", max_parallel=1, reboots=True, lock="patch", owner="ops")
    stored = follower.call("GET", "/v1/jobs/rolling")
    known = {key: stored[key] for key in ("name", "schedule", "executor", "executor_config")} | {"owner": ""}
    (warning,) = follower.call("POST", "/v1/jobs", known)["warnings"]
    assert warning.endswith("the fields that were not given: lock, max_parallel, reboots")
    record, _created = follower.call("GET", "/v1/audit?name=rolling")
    dropped = {"lock": ["patch", None], "max_parallel": [1, None], "reboots": [True, None]}
    assert record["fields"] == dropped | {"owner": ["ops", None]}
    assert "warnings" not in follower.call("POST", "/v1/jobs", known)


def test_the_audit_log_records_the_unix_user_who_ran_a_command(cluster):
    """A user changes a job with the command line on a follower, and the audit log names that user. If root runs the
    command, the log names the user in `SUDO_USER`, if that is set."""
    follower = cluster.followers[0]
    follower.add("attributed", "true")
    for command, sudo_user in (("disable", ""), ("rm", "anna")):
        done = meshcron(command, "attributed", MESHCRON_DATA_DIR=str(follower.directory), SUDO_USER=sudo_user)
        assert done.returncode == 0, done.stderr
    path, own = "/v1/audit?name=attributed", pwd.getpwuid(os.geteuid()).pw_name
    wait_for(lambda: len(follower.call("GET", path)) == 3)
    assert [one["user"] for one in follower.call("GET", path)] == [own if os.geteuid() else "anna", own, ""]


def test_an_edit_of_a_long_script_is_found_and_reverted_through_a_follower(cluster):
    follower, lines = cluster.followers[0], [f"echo {number} {'x' * 60}" for number in range(1, 21)]
    script, there = "\n".join(lines), ("--data-dir", follower.directory)
    follower.add("scripted", script)
    follower.call("PATCH", "/v1/jobs/scripted", {"command": script.replace(lines[8], "exit")})
    change, *diff, _creation = cli("changes", "scripted", *there).splitlines()
    assert change.endswith("  local token changed scripted")
    assert diff == ["  command:", f"     {lines[7]}", f"    -{lines[8]}", "    +exit", f"     {lines[9]}"]
    assert f"    -exit\n    +{lines[8]}\n" in cli("changes", "--revert", change.split()[0], "--yes", *there)
    cli(*cli("rm", "scripted", *there).rpartition(": meshcron ")[2].split(), "--yes", *there)
    assert follower.call("DELETE", "/v1/jobs/scripted")["command"] == script
