"""What the API, the command line and the pages say before a revert or a restore, and about the edits since a run."""

from __future__ import annotations

import shlex

import pytest

from meshcron.service.actions.reruns import CHANGED
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.agent.test_changes import agent, delete, edit, exported, listed, printed_command
from tests.integration.cli.agent_cli import cli
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import words

__all__ = ["agent", "cli"]


def signed_in(agent):
    browser = Browser(agent.client.port)
    browser.send("/ui/login", token=agent.token)
    return browser


def previewed_warnings(agent, cli, id_):
    """The warnings of a dry run in the API, which the command line and the page must show too."""
    warnings = agent.call("POST", f"/v1/changes/{id_}/revert", {"dry_run": True})["warnings"]
    printed = cli("changes", "--revert", id_, "--dry-run").stderr
    assert [line for line in printed.splitlines() if "warning" in line] == [f"warning: {one}" for one in warnings]
    html = signed_in(agent).get(f"/ui/changes/{id_}").body.decode()
    assert html.count("banner notice") == len(warnings)
    assert [one for one in warnings if one.partition(". Try: ")[0] not in words(html)] == []
    return warnings


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("misplaced", {"warning_exit_codes": [1]}, {"warning_exit_codes": None}),
        ("copied", {"env": {"MAILTO": "anna"}}, {"env": None}),
    ],
)
def test_a_revert_and_a_restore_give_the_advice_of_set(agent, cli, name, old, new):
    agent.add(name)
    (advice,) = agent.call("PATCH", f"/v1/jobs/{name}", old)["warnings"]
    mistake, id_ = str(listed(agent, name)[0]["id"]), edit(agent, name, **new)
    assert previewed_warnings(agent, cli, id_) == [advice]
    assert agent.call("POST", f"/v1/changes/{id_}/revert")["warnings"] == [advice]
    assert [previewed_warnings(agent, cli, one) for one in (id_, mistake)] == [[], []]
    assert previewed_warnings(agent, cli, delete(agent, name)) == [advice]


def test_a_revert_that_leaves_a_job_without_its_machine_is_refused(agent):
    agent.add("retired", tags={"meshcron.host": "gone"})
    id_ = edit(agent, "retired", tags=None)
    for body in ({"dry_run": True}, {}):
        response = agent.client("POST", f"/v1/changes/{id_}/revert", body)
        assert (response.status, response.json["error"]["field"]) == (400, "tags")


def test_the_warnings_about_several_jobs_name_each_job(agent, cli):
    agent.add("homeless", tags={"rack": "7"})
    agent.add("settled")
    printed = cli("changes", "--revert", delete(agent, "homeless"), delete(agent, "settled"), "--yes").stderr
    (warning,) = (line for line in printed.splitlines() if "warning" in line)
    assert warning.startswith("warning: homeless: no agent has rack=7")


def test_a_restore_warns_while_a_run_of_the_deleted_job_is_open(agent, cli, tmp_path):
    agent.add("unrelated")
    agent.add("slow", until_there(tmp_path / "done"), concurrency="forbid")
    agent.call("POST", "/v1/jobs/slow/run")
    (execution,) = wait_for(lambda: [one for one in agent.executions("slow") if one["status"] == "running"])
    id_, path = delete(agent, "slow"), f"/v1/changes/{listed(agent, 'slow')[0]['id']}/revert"
    try:
        (warning,) = previewed_warnings(agent, cli, id_)
        assert warning.startswith("a run of the deleted job is still open on one, and the restored job can overlap it")
        assert previewed_warnings(agent, cli, delete(agent, "unrelated")) == []
        assert agent.call("POST", path)["warnings"] == [warning]
        assert execution["run_id"] in warning
        cli(*shlex.split(warning.rpartition(" meshcron ")[2]))
        id_ = delete(agent, "slow")
        wait_for(lambda: not agent.call("POST", f"/v1/changes/{id_}/revert", {"dry_run": True})["warnings"])
    finally:
        (tmp_path / "done").touch()


def test_monitor_rm_prints_the_command_that_restores_the_monitor(agent, cli):
    cli("monitor", "add", "router", "0 0 29 2 *")
    before, removed = exported(agent, "router"), cli("monitor", "rm", "router")
    assert removed.stdout == 'Removed monitor "router".\n'
    assert "meshcron monitor url router" in cli(*printed_command(removed), "--yes").stderr
    assert exported(agent, "router") == before | {"disabled": True}
    assert cli("monitor", "rm", "router", "--json").stderr == ""


@pytest.mark.parametrize(
    ("name", "edits", "is_changed"),
    [
        ("saved", [{}], False),
        ("paused", [{"paused_until": "2099-01-01T00:00:00Z"}, {}, {"paused_until": None}, {}], False),
        ("edited-back", [{"command": "exit 2"}, {}, {"command": "false"}], False),
        ("edited-first", [{"command": "exit 2"}, {}], True),
        ("edited-last", [{}, {"command": "exit 2"}], True),
    ],
)
def test_a_repeat_says_that_the_job_has_changed_only_after_an_edit(agent, cli, name, edits, is_changed):
    """`{}` saves the job unchanged, which also happens before the run. Finally another job takes its name."""
    agent.add(name, "false")
    edit(agent, name, command="false")
    run_id = agent.client("POST", f"/v1/jobs/{name}/run?wait=20").headers["X-Meshcron-Run"]
    for fields in edits:
        edit(agent, name, **fields or {"command": exported(agent, name)["command"]})
    cli("rename", name, f"{name}-2")
    agent.add(name)
    edit(agent, name, retries=1)
    edit(agent, f"{name}-2", owner=None)
    warnings = agent.call("POST", f"/v1/runs/{run_id}/rerun?wait=20").get("warnings")
    assert warnings == ([CHANGED] if is_changed else None)
    assert ("changed since" in cli("run", f"{name}-2", "--again", run_id).stderr) == is_changed
    assert (b"changed since" in signed_in(agent).send(f"/ui/runs/{run_id}", do="run").body) == is_changed
