"""Listing and reverting the changes of jobs with a real agent: the API, the command line and the pages."""

from __future__ import annotations

import json
import shlex

import pytest

from meshcron.cli.files import changes as command
from tests.integration.agent.real_agent import RealAgent
from tests.integration.cli.agent_cli import cli
from tests.unit.api.api_client import Client
from tests.unit.web.conftest import Browser, hidden

__all__ = ["cli"]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    """One agent for all tests. Each test has its own job names, and none has a job that runs by itself."""
    real = RealAgent(tmp_path_factory.mktemp("changes") / "data")
    real.start()
    yield real
    real.stop()


def listed(agent, name=""):
    return agent.call("GET", f"/v1/changes?name={name}")


def edit(agent, name, **fields):
    """Edits a job, and returns the ID of the change."""
    agent.call("PATCH", f"/v1/jobs/{name}", fields)
    return str(listed(agent, name)[0]["id"])


def delete(agent, name):
    agent.call("DELETE", f"/v1/jobs/{name}")
    return str(listed(agent, name)[0]["id"])


def exported(agent, name):
    return agent.call("GET", f"/v1/export?name={name}")[0]


def printed_command(result):
    return shlex.split(result.stderr.rpartition(": meshcron ")[2].splitlines()[0])


def test_a_revert_undoes_later_edits_but_keeps_the_name_and_state_and_follows_renamed_parents(agent, cli):
    """Other jobs take the old names of the job and its parent, and the job is once saved without a change."""
    agent.add("dump")
    agent.add("copy", "false", parent_jobs=["dump"], metadata={"team": "a"})
    id_ = edit(agent, "copy", parent_jobs=[], metadata={"team": "b"})
    for name in ("dump", "copy"):
        cli("rename", name, f"db-{name}")
        agent.add(name)
    edit(agent, "copy", command="date")
    for _ in range(2):
        edit(agent, "db-copy", timeout="1h")
    agent.call("POST", "/v1/jobs/db-copy/run?wait=20")
    agent.call("POST", "/v1/jobs/db-copy/seen")
    edit(agent, "db-copy", disabled=True, paused_until="2099-01-01T00:00:00Z")
    assert [(one["action"], one["name"], bool(one["obstacle"])) for one in listed(agent, "db-copy")] == [
        ("change", "db-copy", True),
        ("change", "db-copy", False),
        ("rename", "db-copy", True),
        ("change", "copy", False),
        ("create", "copy", True),
    ]
    assert [one["action"] for one in listed(agent, "copy")] == ["change", "create"]
    cli("changes", "--revert", id_, "--yes")
    assert exported(agent, "db-copy") == {
        "name": "db-copy",
        "command": "false",
        "parent_jobs": ["db-dump"],
        "metadata": {"team": "a"},
        "schedule_seed": "copy",
        "disabled": True,
        "paused_until": "2099-01-01T00:00:00Z",
    }
    assert agent.call("GET", "/v1/jobs/db-copy")["seen"]
    assert cli("changes", "--revert", id_).output == "Nothing was changed. The current definition is the same.\n"


def test_the_commands_printed_after_a_prune_restore_the_same_export(agent, cli, tmp_path):
    host, yearly = {"meshcron.host": agent.call("GET", "/v1/")["agent"]["name"]}, "0 0 29 2 *"
    jobs = [{"name": f"step{n}", "command": "true", "parent_jobs": [f"step{n + 3}"]} for n in range(20)] + [
        {"name": "step20", "schedule": "@at 2020-01-01T00:00:00Z", "command": "true", "env": {"A": "1"}},
        {"name": "step21", "schedule": yearly, "executor": "monitor"},
        {"name": "step22", "schedule": yearly, "executor": "http", "executor_config": {"url": agent.url}},
        {"name": "alone", "schedule": yearly, "command": "true", "standalone": True, "tags": host},
        {"name": "inside", "schedule": yearly, "command": "true", "container": "db", "disabled": True},
        {"name": "join", "command": "true", "parent_jobs": ["step0", "step1"]},
    ]
    agent.call("POST", "/v1/apply", {"jobs": jobs, "source": "files"})
    (tmp_path / "jobs.yaml").write_text("jobs: []")
    before = cli("export").stdout
    restore = printed_command(cli("apply", "-f", str(tmp_path / "jobs.yaml"), "--prune", "--yes"))
    pruned = cli("export").stdout
    assert "Without --dry-run: 26 created" in cli(*restore, "--dry-run").stderr
    assert "add --yes" in cli(*restore, code=2).stderr
    assert "add the ID of its deletion" in cli(*restore[:2], *restore[3:], "--yes", code=2).stderr
    assert cli("export").stdout == pruned
    restored = cli(*restore, "--yes")
    assert "history, job tokens and ping URL are gone" in restored.stderr
    assert [job["disabled"] for job in agent.call("GET", "/v1/export?source=files")] == [True] * 26
    cli(*printed_command(restored))
    assert cli("export").stdout == before
    assert "comes from a file" in cli("changes", "--revert", edit(agent, "join", retries=1), "--dry-run").stderr


def test_an_editor_whose_rm_fails_halfway_gets_the_command_for_the_latest_deletion(agent, cli, tmp_path):
    agent.add("first", "old")
    delete(agent, "first")
    agent.add("first", "new")
    agent.add("parent")
    agent.add("child", parent_jobs=["parent"])
    token = tmp_path / "token"
    token.touch(0o600)
    token.write_text(agent.call("POST", "/v1/tokens", {"name": "remover", "role": "editor"})["token"])
    result = cli("rm", "first", "parent", "--token-file", str(token), code=2)
    assert result.stdout == 'Removed job "first".\n'
    cli(*printed_command(result), "--yes", "--token-file", str(token), code=5)
    cli(*printed_command(result), "--yes")
    assert exported(agent, "first")["command"] == "new"


def test_nothing_is_reverted_if_one_of_several_changes_is_refused(agent, cli):
    agent.call("PUT", "/v1/secrets/GONE", {"value": "sesame-sesame"})
    agent.add("secretive", secrets={"GONE": "variable"})
    agent.add("reused")
    agent.add("large", "a" * 40_000)
    agent.add("valid")
    refused = {
        "1": "no change named '1'",
        delete(agent, "secretive"): "there is no secret named 'GONE'",
        edit(agent, "reused", retries=1): "the job was deleted later",
        delete(agent, "reused"): "a job named 'reused' already exists",
        edit(agent, "large", retries=1): "was too large for the audit log",
        edit(agent, "large", command="b" * 40_000): "values were too large for the audit log",
    }
    agent.call("DELETE", "/v1/secrets/GONE")
    agent.add("reused", "date")
    older, valid = (edit(agent, "valid", retries=count) for count in (1, 2))
    before = cli("export").stdout
    for id_, why in refused.items():
        assert why in cli("changes", "--revert", valid, id_, "--yes", code=3 if id_ == "1" else 2).stderr
        assert why in agent.client("POST", f"/v1/changes/{id_}/revert").error["message"]
    assert "specify only one" in cli("changes", "--revert", older, valid, "--yes", code=2).stderr
    assert cli("export").stdout == before


def test_an_edit_after_the_preview_stops_the_command_which_says_what_is_left(agent, cli, monkeypatch):
    agent.add("raced")
    agent.add("calm")
    raced, calm = edit(agent, "raced", retries=1), delete(agent, "calm")
    monkeypatch.setattr(command, "show", lambda *_, **__: edit(agent, "raced", retries=2))
    result = cli("changes", "--revert", raced, calm, "--yes", code=2)
    assert result.stdout == 'Restored job "calm".\n'
    assert "meshcron enable calm\n" in result.stderr
    assert result.stderr.endswith(f"Reverted 1 of 2. To continue: meshcron changes --revert {raced}\n")
    assert exported(agent, "raced")["retries"] == 2


@pytest.mark.parametrize(
    ("query", "body"),
    [("", {"dry-run": True}), ("", {"preview": True}), ("", {"preview": "true"}), ("?dry-run=true", None)],
)
def test_a_misspelled_dry_run_reverts_nothing(agent, query, body):
    agent.add("previewed")
    id_ = edit(agent, "previewed", command="date")
    assert agent.client("POST", f"/v1/changes/{id_}/revert{query}", body).status == 400
    assert exported(agent, "previewed")["command"] == "date"


@pytest.mark.parametrize("body", [{"comment": "x"}, {"confirm": True}])
def test_a_revert_with_another_key_gets_a_warning(agent, body):
    agent.add("commented")
    result = agent.call("POST", f"/v1/changes/{edit(agent, 'commented', command='date')}/revert", body)
    assert result["warnings"] == ["the body has fields other than dry_run, which are ignored"]
    assert exported(agent, "commented")["command"] == "true"


def test_a_repeated_request_restores_a_job_once_and_never_replaces_it(agent):
    agent.add("twice")
    path = f"/v1/changes/{delete(agent, 'twice')}/revert"
    assert agent.client("POST", f"{path}?dry_run=true").status == 400
    responses = [agent.client("POST", path, headers={"Idempotency-Key": key}) for key in "aab"]
    responses.append(agent.client("POST", path, headers={"If-Match": responses[0].headers["ETag"]}))
    assert [one.status for one in responses] == [200, 200, 409, 412]


def test_the_list_shows_long_values_in_full_without_control_characters_or_exec_jobs(agent, cli):
    old = "echo " + "x" * 400 + "\r\u202e"
    agent.add("escape", old)
    id_ = edit(agent, "escape", command="date")
    cli("exec", "--all", "--", "true")
    assert cli("changes", "-n", "1").stdout.splitlines()[1:] == [f"  command: {old} -> date".replace("\r\u202e", "��")]
    (plan,) = json.loads(cli("changes", "--revert", id_, "--yes", "--json").stdout)
    assert plan["fields"] == {"command": ["date", old]}
    assert 'did you mean "escape"' in cli("changes", "escap", code=3).stderr


@pytest.mark.parametrize("role", ["job", "viewer", "operator", "editor", "admin"])
def test_editors_see_the_changed_fields_and_only_admins_see_values_or_revert(agent, role):
    agent.add(role, env={"PASSWORD": "<i>sesame"})
    id_ = edit(agent, role, env=None)
    token = agent.call(
        "POST", "/v1/tokens", {"name": f"my-{role}"} | ({"jobs": [role]} if role == "job" else {"role": role})
    )
    client, is_admin = Client(agent.client.port, token["token"]), role == "admin"
    lists = [client("GET", f"/{prefix}/changes?name={role}") for prefix in ("v1", "ui")]
    reverts = [client("GET", f"/ui/changes/{id_}")]
    reverts += [client("POST", f"/v1/changes/{id_}/revert", {"dry_run": dry_run}) for dry_run in (True, False)]
    assert {one.status for one in lists} == {200 if is_admin or role == "editor" else 403}
    assert {one.status for one in reverts} == {200 if is_admin else 403}
    assert {b"sesame" in one.body for one in lists + reverts} == {is_admin}
    assert b"<i>sesame" not in lists[1].body + reverts[0].body
    if role == "editor":
        assert lists[0].json[0]["fields"] == ["env"]


def test_the_form_reverts_only_for_an_admin_and_only_the_revision_that_it_showed(agent):
    agent.add("form")
    path = f"/ui/changes/{edit(agent, 'form', retries=1)}"
    admin, editor = Browser(agent.client.port), Browser(agent.client.port)
    admin.send("/ui/login", token=agent.token)
    editor.send("/ui/login", token=agent.call("POST", "/v1/tokens", {"name": "form", "role": "editor"})["token"])
    shown = hidden(admin.get(path), "revision")
    assert editor.send(path, "/ui/new", revision=shown).status == 403
    current = edit(agent, "form", retries=2)
    assert [admin.send(path, revision=one).status for one in ("", shown, current)] == [400, 412, 303]
    assert "retries" not in exported(agent, "form")
