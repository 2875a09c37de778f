"""A machine restarts under another name, or `members reassign` gives it the jobs of a machine that it replaces."""

from __future__ import annotations

import getpass
import json

import pytest

from tests.integration.agent.conftest import agent
from tests.integration.agent.real_agent import wait_for
from tests.integration.cli.agent_cli import cli
from tests.integration.notify.loopback import Hook

__all__ = ["agent", "cli"]

pytestmark = pytest.mark.slow


def rename(agent, name):
    agent.stop()
    agent.start("--name", name)
    wait_for(lambda: [one["Name"] for one in agent.call("GET", "/v1/members")] == [name], "the new name")


def test_members_reassign_points_jobs_to_another_machine(agent, cli):
    rename(agent, "tank")
    agent.add("bound", tags={"meshcron.host": "one:1", "role": "db"}, disabled=True)
    agent.add("needy", "echo one", tags={"meshcron.host": "one"}, needs=["one", "tank"])
    agent.add("other", "echo someone", tags={"role": "one"}, disabled=True)
    cli("tag", "tank", "role=db")
    assert "tank is still a machine" in cli("members", "reassign", "tank", "tank", code=2).stderr
    assert "reassign one tank" in cli("members", "reassign", "tank", "one", code=2).stderr
    assert "meshcron members reassign one NEW_NAME" in cli("doctor", code=1).stdout
    cli("members", "reassign", "one", "tnak", code=3)

    done = cli("members", "reassign", "one", "tank", "--json")

    assert json.loads(done.stdout) == {"jobs": ["bound", "needy"], "pause": False}
    assert done.stderr == 'warning: "one" still occurs in a command, URL or variable. Check these jobs: needy\n'
    assert [(job["tags"], job["needs"], job["disabled"]) for job in agent.call("GET", "/v1/jobs")] == [
        ({"meshcron.host": "tank:1", "role": "db"}, [], True),
        ({"meshcron.host": "tank"}, ["tank"], False),
        ({"role": "one"}, [], True),
    ]
    assert cli("members", "reassign", "one", "tank").stdout == "No job or pause refers to one.\n"
    cli("run", "bound", "--wait")
    cli("run", "needy", "--wait")


@pytest.mark.parametrize("reference", [{"tags": {"meshcron.host": "nas"}}, {"needs": ["nas", "one"]}], ids=str)
def test_the_alert_about_an_unknown_machine_suggests_members_reassign(agent, cli, reference):
    agent.stop()
    agent.start("--notify-local", "127.0.0.1")
    with Hook() as hook:
        cli("notify", "add", "me", hook.url)
        agent.add("backup", schedule="@every 1s", catch_up="skip", **reference)
        text = json.loads(wait_for(lambda: hook.requests, "the alert")[0].body)["text"]
    assert "No machine is named nas.\nIf it was renamed or replaced: meshcron members reassign nas NEW_NAME\n" in text
    assert "named one" not in text


def test_the_give_back_option_finds_imported_jobs_after_their_machine_is_renamed(agent, cli, tmp_path):
    """A crontab line is moved to meshcron, and the machine is then renamed. `import crontab --give-back` restores the
    line and still disables the job, so that the command does not run twice."""
    crontab, text = tmp_path / "crontab", "0 3 * * * tidy\n"
    crontab.write_text(text)
    command = ("import", "crontab", str(crontab), "--user", getpass.getuser(), "--tz", "UTC", "--yes")
    cli(*command, "--take-over")
    rename(agent, "tank")
    assert [job["tags"] for job in agent.call("GET", "/v1/jobs")] == [{"meshcron.host": "tank"}]
    [record] = agent.call("GET", "/v1/audit?action=member.change")
    assert (record["name"], record["detail"]) == ("tank", "renamed from one")
    assert "no job matches" not in cli(*command, "--give-back").stderr
    assert (crontab.read_text(), [job["disabled"] for job in agent.call("GET", "/v1/jobs")]) == (text, [True])
