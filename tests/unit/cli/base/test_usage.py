"""The error for an unknown command or option names our spelling, or suggests nothing."""

from __future__ import annotations

import re
import shlex

import click
import pytest

from meshcron.cli.base.usage import BY_COMMAND, EQUIVALENTS
from meshcron.cli.root import root
from tests.unit.cli.command_tree import leaves


def suggestions(cli, line):
    result = cli(*shlex.split(line))
    assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (2, "", 1)
    return re.findall(r'"(.*?)"', result.stderr.partition("did you mean")[2].partition("?")[0])


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("add pin @hourly uptime --node two", "--on"),
        ("set pin --host=two", "--on"),
        ("notify add me --host mail", "--server"),
        ("add a @daily true --zone UTC", "--tz"),
        ("add a @daily true -e A=1", "--env"),
        ("history --failed", "--problems"),
        ("list --failed", "--status failed"),
        ("ls -o json", "--json"),
        ("ls --output=wide", "--wide"),
        ("help add", "meshcron COMMAND --help"),
        ("version", "meshcron --version"),
        ("describe a", "show"),
        ("get jobs", "meshcron ls"),
        ("describe job a", "meshcron show NAME"),
        ("add a @daily true --one=two", "--on"),
        ("add a --every 5m -- true", "meshcron add NAME '@every 5m' -- COMMAND"),
        ("--json get nodes", "meshcron members"),
        ("revert 12", "meshcron changes --revert ID"),
        ("drain two", "meshcron pause --on MACHINE --wait"),
        ("edit a --schedule @daily", "meshcron set NAME --schedule"),
        ("import -", "meshcron import crontab -"),
        ("status a", "meshcron show NAME"),
        ("shwo a", "show"),
        ("ack a", "acknowledge"),
        ("set a --timout 1h", "--timeout"),
        ("set a --tags a=b", "--tag"),
        ("apply --dry", "--dry-run"),
    ],
)
def test_the_error_names_our_spelling(cli, line, meant):
    assert suggestions(cli, line) == [meant]


def test_a_name_with_two_meanings_leads_to_both(cli):
    assert suggestions(cli, "stop a") == ["kill", "disable"]
    assert suggestions(cli, "-e") == ["meshcron edit NAME", "meshcron add NAME SCHEDULE -- COMMAND"]


@pytest.mark.parametrize(
    "line",
    [
        "show a --failed",
        "ls --node two",
        "notify add me --node two",
        "export -o jobs.yaml",
        "add a @daily curl -o file",
        "add a @daily true --wait",
        "set a --time 02:00",
        "import crontab --no-take-over",
        "undelete a",
        "reload",
    ],
)
def test_a_name_with_another_meaning_is_not_suggested(cli, line):
    assert suggestions(cli, line) == []


def test_a_suggestion_allows_that_the_option_belongs_to_the_command_of_the_job(cli):
    error = cli("add", "db", "@daily", "pg_dump", "--host", "db1").stderr
    assert '"--on"? If it belongs to the command, put -- before the command to run' in error
    assert "put --" not in cli("add", "db", "@daily", "--host", "db1", "--", "pg_dump").stderr


def test_every_suggested_name_exists():
    commands = dict(leaves(root)) | {"": root}
    options = {
        path: {name for param in command.get_params(click.Context(command)) for name in param.opts}
        for path, command in commands.items()
    }
    assert {ours for ours, _ in EQUIVALENTS} <= set(commands).union(*options.values())
    for place, table in BY_COMMAND.items():
        for line in (line for meant in table.values() for line in meant):
            named = re.match(r"meshcron((?: [a-z]+)*)", line)
            assert set(re.findall(r"--[a-z-]+", line)) <= options[named[1].strip() if named else place], line
