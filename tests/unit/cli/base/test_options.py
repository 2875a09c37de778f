"""Options that many commands share, and the completion of names."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.cli.root import COMMANDS
from tests.unit.cli.conftest import Reply, make_job, make_member


def complete(cli: Any, words: str, **env: str) -> list[str]:
    """What the shell would offer after these words."""
    position = str(len(words.split(" ")) - 1)
    variables = {"_MESHCRON_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": position, **env}
    return [line.split(",")[1] for line in cli(env=variables).stdout.splitlines() if line]


@pytest.mark.parametrize("command", ["show", "rm", "run", "output", "kill", "toggle", "history", "next"])
def test_names_of_jobs_complete(cli: Any, agent: Any, command: str) -> None:
    """After a command that takes a NAME, the names the cluster knows."""
    agent.jobs = {name: {"name": name, "schedule": "@daily"} for name in ("backup", "banner", "report")}
    assert complete(cli, f"meshcron {command} ba") == ["backup", "banner"]


@pytest.mark.parametrize(
    "words",
    [
        *("tag", "members rm", "run a --on", "exec --on", "history --agent", "pause --agent", "resume --agent"),
        *("import crontab --agent", "add a @daily --agent", "set a --agent", "add a @daily --on", "pause --on"),
    ],
)
def test_names_of_machines_complete(cli: Any, agent: Any, words: str) -> None:
    agent.members = [make_member(name) for name in ("web1", "web2", "db1")]
    assert complete(cli, f"meshcron {words} w") == ["web1", "web2"]
    assert complete(cli, f"meshcron {words} w", MESHCRON_TOKEN="wrong") == []


def test_completion_without_an_agent_is_silent(cli: Any) -> None:
    """No agent: no names, no complaint into the person's prompt."""
    assert complete(cli, "meshcron show b", MESHCRON_URL="http://127.0.0.1:1") == []


def test_commands_complete(cli: Any) -> None:
    """All commands, and those with a beginning."""
    assert complete(cli, "meshcron ") == list(COMMANDS)
    assert complete(cli, "meshcron di") == ["disable"]


@pytest.mark.parametrize("variable", ["NO_COLOR"])
def test_no_colour_where_none_is_wanted(cli: Any, agent: Any, variable: str) -> None:
    """A pipe gets no colours, whatever; a terminal gets none with NO_COLOR."""
    agent.jobs["a"] = {
        "name": "a", "schedule": "@daily", "disabled": True, "tags": {}, "next": "", "last_success": "",
        "last_error": "", "success_count": 0, "error_count": 0, "status": "",
    }  # fmt: skip
    assert "\x1b" not in cli("ls").stdout
    assert "\x1b" in cli("ls", color=True).stdout
    assert "\x1b" not in cli("ls", env={variable: "1"}).stdout


def test_a_pair_without_a_key_is_refused(cli: Any) -> None:
    """`=x` and `x` are no K=V; `k=` is one with an empty value."""
    assert cli("run", "a", "--env", "=x").exit_code == 2
    assert cli("run", "a", "--env", "x").exit_code == 2
    assert cli("run", "a", "--env", "x=").exit_code == 3


@pytest.mark.parametrize(
    ("words", "field"),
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
def test_an_empty_name_is_refused(cli: Any, agent: Any, words: list[str], field: str) -> None:
    """`meshcron rm "$JOB"` with no JOB set: code 2, which field it is, and no request that could mean all."""
    agent.jobs["a"] = {"name": "a"}
    result = cli(*words)
    command = " ".join(words[: 2 if words[0] in {"members", "token"} else 1])
    assert result.exit_code == 2
    assert result.stderr == f'meshcron: invalid value for {field}: it is empty; see "meshcron {command} --help"\n'
    assert agent.requests == []


@pytest.mark.parametrize(
    "words",
    [
        *("add b @daily --replace {} web1 -- true", "set a {} web1", "run a {} web1 {} web2", "exec {} web1 -- true"),
        *("history {} web1", "pause {} web1", "resume {} web1", "import crontab - {} web1 --tz UTC --user root"),
    ],
)
def test_both_spellings_select_a_machine(cli: Any, agent: Any, words: str) -> None:
    """--on and --agent send the same requests, and one of them names the machine."""
    agent.members = [make_member("web1"), make_member("web2")]
    sent = []
    for spelling in ("--on", "--agent"):
        agent.jobs, agent.requests = {"a": make_job("a")}, []
        agent.will_answer("GET", "/v1/pause", Reply(200, {"paused": False, "jobs": [], "tags": [], "pauses": []}))
        cli(*words.replace("{}", spelling).split(), input="@daily true\n")
        sent.append([(one.method, one.path, one.query, one.body) for one in agent.requests])
    assert sent[0] == sent[1]
    assert "web1" in str(sent[0])


@pytest.mark.parametrize("options", ["--on a --on b", "--on a --agent b", "--agent a --on b"])
def test_on_refuses_a_second_machine(cli: Any, agent: Any, options: str) -> None:
    result = cli("add", "x", "@daily", *options.split(), "--", "true")
    assert (result.exit_code, agent.requests) == (2, [])
    assert "--on takes one machine; use --tag for several machines" in result.stderr


def test_a_repeated_agent_warns_and_the_last_name_counts(cli: Any, agent: Any) -> None:
    result = cli("add", "x", "@daily", "--agent", "two", "--agent", "one", "--", "true")
    assert (result.exit_code, agent.jobs["x"]["tags"]) == (0, {"meshcron.host": "one"})
    assert "--agent is repeated, and only the last name counts: one" in result.stderr


def test_an_empty_machine_is_refused_where_it_never_worked(cli: Any) -> None:
    """`add --agent ""` has always meant all machines. An unset variable must not pause the whole cluster."""
    assert [cli("add", "x", "@daily", flag, "", "--", "true").exit_code for flag in ("--on", "--agent")] == [2, 0]
    assert [cli("pause", flag, "").exit_code for flag in ("--on", "--agent")] == [2, 2]


def test_clear_on(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", tags={"meshcron.host": "one", "role": "db"})
    assert (cli("set", "a", "--clear", "on").exit_code, agent.jobs["a"]["tags"]) == (0, {"role": "db"})
