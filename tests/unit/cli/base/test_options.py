"""Options that many commands share, and the completion of names."""

from __future__ import annotations

import re
from typing import Any

import pytest

from meshcron.cli.root import COMMANDS
from meshcron.formats.protocol import OLDEST
from tests.unit.cli.conftest import Reply, make_job, make_member, refused


def complete(cli: Any, args: str, **env: str) -> list[str]:
    """Return the completions that the shell would offer for a partial command line."""
    position = str(len(args.split(" ")) - 1)
    variables = {"_MESHCRON_COMPLETE": "bash_complete", "COMP_WORDS": args, "COMP_CWORD": position, **env}
    return [line.split(",")[1] for line in cli(env=variables).stdout.splitlines() if line]


@pytest.mark.parametrize("command", ["show", "rm", "run", "output", "kill", "toggle", "history", "next"])
def test_job_names_are_completed(cli: Any, agent: Any, command: str) -> None:
    """The shell completes a NAME argument with the names of the cluster's jobs."""
    agent.jobs = {name: {"name": name, "schedule": "@daily"} for name in ("backup", "banner", "report")}
    assert complete(cli, f"meshcron {command} ba") == ["backup", "banner"]


@pytest.mark.parametrize(
    "args",
    [
        *("tag", "members rm", "run a --on", "exec --on", "history --agent", "pause --agent", "resume --agent"),
        *("import crontab --agent", "add a @daily --agent", "set a --agent", "add a @daily --on", "pause --on"),
    ],
)
def test_machine_names_are_completed(cli: Any, agent: Any, args: str) -> None:
    agent.members = [make_member(name) for name in ("web1", "web2", "db1")]
    assert complete(cli, f"meshcron {args} w") == ["web1", "web2"]
    assert complete(cli, f"meshcron {args} w", MESHCRON_TOKEN="wrong") == []


def test_completion_without_an_agent_is_silent(cli: Any) -> None:
    """If no agent is reachable, shell completion offers no names."""
    assert complete(cli, "meshcron show b", MESHCRON_URL="http://127.0.0.1:1") == []


def test_command_names_are_completed(cli: Any) -> None:
    """Shell completion offers all commands, or those that start with the typed prefix."""
    assert complete(cli, "meshcron ") == list(COMMANDS)
    assert complete(cli, "meshcron di") == ["disable"]


@pytest.mark.parametrize("variable", ["NO_COLOR"])
def test_colors_are_off_in_a_pipe_or_if_the_environment_disables_them(cli: Any, agent: Any, variable: str) -> None:
    agent.jobs["a"] = make_job("a", disabled=True)
    assert "\x1b" not in cli("ls").stdout
    assert "\x1b" in cli("ls", color=True).stdout
    assert "\x1b" not in cli("ls", env={variable: "1"}).stdout


def test_a_malformed_key_value_pair_is_refused(cli: Any) -> None:
    """`=x` and `x` are not valid KEY=VALUE pairs, but `x=` is a pair with an empty value."""
    assert cli("run", "a", "--env", "=x").exit_code == 2
    assert cli("run", "a", "--env", "x").exit_code == 2
    assert cli("run", "a", "--env", "x=").exit_code == 3


@pytest.mark.parametrize(
    ("args", "field"),
    [
        *[([command, ""], "NAME") for command in "show rm toggle enable disable run kill history output".split()],
        (["rm", "a", ""], "NAME"),
        (["kill", "a", ""], "ID"),
        (["output", "a", ""], "ID"),
        (["add", "", "@daily", "--", "true"], "NAME"),
        (["add", "b", "@daily", "--on", "", "--", "true"], "--on"),
        (["next", ""], "SCHEDULE|NAME"),
        (["members", "rm", ""], "NAME"),
        (["token", "add", ""], "NAME"),
        (["token", "rm", ""], "NAME|ID"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else None,
)
def test_an_empty_name_is_refused(cli: Any, agent: Any, args: list[str], field: str) -> None:
    """`meshcron rm "$JOB"` with JOB unset exits with code 2 and names the argument. It sends no request, which could
    apply to all jobs."""
    agent.jobs["a"] = {"name": "a"}
    result = cli(*args)
    command = " ".join(args[: 2 if args[0] in {"members", "token"} else 1])
    assert result.exit_code == 2
    assert result.stderr == f'meshcron: invalid value for {field}: it is empty; see "meshcron {command} --help"\n'
    assert agent.requests == []


@pytest.mark.parametrize(
    "args",
    [
        *("add b @daily --replace {} web1 -- true", "set a {} web1", "run a {} web1 {} web2", "exec {} web1 -- true"),
        *("history {} web1", "pause {} web1", "resume {} web1", "import crontab - {} web1 --tz UTC --user root"),
    ],
)
def test_the_on_and_agent_options_select_the_same_machine(cli: Any, agent: Any, args: str) -> None:
    """`--on` and `--agent` send identical requests, which contain the machine's name."""
    agent.members = [make_member("web1"), make_member("web2")]
    sent = []
    for spelling in ("--on", "--agent"):
        agent.jobs, agent.requests = {"a": make_job("a")}, []
        cli(*args.replace("{}", spelling).split(), input="@daily true\n")
        sent.append([(one.method, one.path, one.query, one.body) for one in agent.requests])
    assert sent[0] == sent[1]
    assert "web1" in str(sent[0])


@pytest.mark.parametrize("options", ["--on a --on b", "--on a --agent b", "--agent a --on b", "--agent a --agent b"])
def test_the_on_option_refuses_a_second_machine(cli: Any, agent: Any, options: str) -> None:
    result = cli("add", "x", "@daily", *options.split(), "--", "true")
    assert (result.exit_code, agent.requests) == (2, [])
    assert "--on takes one machine; use --tag for several machines" in result.stderr


@pytest.mark.parametrize("flag", ["--on", "--agent"])
def test_an_empty_machine_name_is_refused(cli: Any, flag: str) -> None:
    """An empty name usually comes from an unset shell variable, and must not select all machines."""
    assert cli("add", "x", "@daily", flag, "", "--", "true").exit_code == 2
    assert cli("pause", flag, "").exit_code == 2


def test_clearing_the_on_option_of_a_job_removes_only_its_host_tag(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", tags={"meshcron.host": "one", "role": "db"})
    assert (cli("set", "a", "--clear", "on").exit_code, agent.jobs["a"]["tags"]) == (0, {"role": "db"})


@pytest.mark.parametrize(
    "reply", [Reply(200, [{"Name": "one"}]), refused(404, "no_such_path", "no such path")], ids=["field", "route"]
)
@pytest.mark.parametrize("reported", [{}, {"protocol": OLDEST - 1}, {"protocol": OLDEST}], ids=["none", "old", "last"])
def test_an_outdated_agent_is_named_as_the_cause_of_a_missing_field_or_route(cli, agent, reply, reported):
    """After an installation, the old agent runs until it is restarted. Any other agent gets the original error."""
    agent.will_respond("GET", "/v1/members", reply)
    agent.will_respond("GET", "/v1/", Reply(200, {"agent": {"name": "nas", "version": "0.8.0"} | reported}))
    result = cli("members")
    if reported.get("protocol") == OLDEST:
        assert re.match("meshcron: (internal error|no such path)", result.stderr)
    else:
        why = "the agent on nas runs meshcron 0.8.0, which is too old for this command"
        assert (result.exit_code, result.stderr) == (4, f"meshcron: {why}; upgrade and restart the agent\n")


def test_a_missing_route_is_reported_as_it_is_if_the_version_of_the_agent_is_unknown(cli, agent):
    agent.will_respond("GET", "/v1/members", refused(404, "no_such_path", "no such path"))
    agent.will_respond("GET", "/v1/", refused(403, "forbidden", "not allowed"))
    result = cli("members")
    assert (result.exit_code, result.stderr) == (3, "meshcron: no such path\n")
