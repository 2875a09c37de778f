"""What the command line shows about Unix users, and what it tells their tokens."""

from __future__ import annotations

import pytest

from tests.unit.cli.conftest import Reply, make_job, make_member

FORBIDDEN = Reply(403, {"error": {"code": "forbidden", "message": "this token can only manage the jobs of anna"}})


@pytest.fixture
def jobs(agent):
    agent.members = [make_member("one", facts={"meshcron.user": "root"})]
    users = {"a": "anna", "b": "ben", "c": "anna", "d": ""}
    agent.jobs = {name: make_job(name, run_as_user=user) for name, user in users.items()}
    agent.jobs["e"] = make_job("e", container="db")


@pytest.mark.usefixtures("jobs")
@pytest.mark.parametrize(("user", "names"), [("anna", "ac"), ("root", "d"), ("ann", "")])
def test_ls_selects_the_jobs_that_run_as_a_user(cli, user, names):
    result = cli("ls", "--user", user)
    assert "".join(line[0] for line in result.stdout.splitlines()[1:]) == names
    assert ("No jobs match" in result.stderr) == (not names)


@pytest.mark.usefixtures("jobs")
def test_only_a_terminal_gets_a_column_for_users_and_only_if_they_differ(cli, terminal):
    assert [line.split()[-1] for line in terminal("ls").splitlines()[:6]] == ["USER", "anna", "ben", "anna", "-", "-"]
    assert terminal("ls", "--wide").splitlines()[0].split()[-2:] == ["USER", "COMMAND"]
    assert "USER" not in terminal("ls", "--user", "anna") + cli("ls").stdout


@pytest.mark.parametrize(
    ("message", "hint", "for_a_user"),
    [
        ("no calendar named 'x'", "meshcron calendar set x FILE", "no calendar named 'x'; ask an admin"),
        ("the cluster is paused", "meshcron resume", "the cluster is paused; ask an admin"),
        ("a port is closed. Try: meshcron doctor", "", "a port is closed; ask an admin"),
        ("it is paused", "meshcron resume a", "it is paused; meshcron resume a"),
    ],
)
def test_a_hint_that_needs_a_role_is_replaced_for_a_token_without_one(cli, agent, message, hint, for_a_user):
    error = Reply(400, {"error": {"code": "invalid", "message": message, "hint": hint}})
    agent.will_respond("GET", "/v1/jobs", error, error)
    assert cli("ls").stderr == f"meshcron: {'; '.join(filter(None, (message, hint)))}\n"
    agent.will_respond("GET", "/v1/calendars", FORBIDDEN)
    assert cli("ls").stderr == f"meshcron: {for_a_user}\n"


def test_add_leaves_the_machine_of_a_users_job_to_the_agent(cli, agent):
    agent.members = [make_member("one"), make_member("two")]
    agent.will_respond("GET", "/v1/calendars", FORBIDDEN)
    assert cli("add", "a", "@daily", "--", "true").exit_code == 0
    assert ["tags" in request.body for request in agent.requests if request.method == "POST"] == [False]
