"""The command `set`, which changes the named settings of a job and keeps all others."""

from __future__ import annotations

import shlex
from typing import Any

import click
import pytest

from meshcron.cli.jobs.add import add
from meshcron.cli.jobs.set_job import set_
from tests.unit.cli.conftest import make_job, refused


def patch(agent: Any) -> Any:
    """Return the body of the PATCH request."""
    return next(each.body for each in agent.requests if each.method == "PATCH")


def test_the_set_command_changes_the_schedule_and_keeps_the_other_settings(cli: Any, agent: Any) -> None:
    """`meshcron set --schedule` sends only the new schedule to the API. Unlike `add --replace`, it therefore keeps
    settings such as the job's tags and time zone."""
    agent.jobs["backup"] = make_job(
        "backup", tags={"meshcron.os": "linux:1"}, timezone="Europe/Berlin", timeout="2h0m0s"
    )
    result = cli("set", "backup", "--schedule", "30 2 * * *")
    assert (result.exit_code, result.stderr) == (0, "")
    assert patch(agent) == {"schedule": "30 2 * * *"}
    assert result.stdout.startswith('Updated job "backup": daily at 02:30 Europe/Berlin')


def test_set_accepts_every_setting_of_add() -> None:
    add_only = {"run_now", "replace", "schedule", "command", "name"}
    of_add, of_set = ({str(each.name) for each in command.params} for command in (add, set_))
    assert of_add - add_only <= of_set


def test_the_clear_option_resets_job_settings_to_their_defaults(cli: Any, agent: Any) -> None:
    """`meshcron set --clear` takes the name of a setting, such as `tz`, or a single key, such as `env.A`."""
    agent.jobs["a"] = make_job("a", tags={"role": "web", "site": "x"}, env={"A": "1", "B": "2"})
    # `--clear tag --tag role=db` replaces all tags with that one.
    result = cli(
        "set", "a", "--clear", "tz", "--clear", "env.A", "--clear", "tag", "--tag", "role=db", "--clear", "--user"
    )
    assert result.exit_code == 0
    tags = {"role": "db", "site": None}
    assert patch(agent) == {"timezone": None, "env": {"A": None}, "tags": tags, "run_as_user": None}
    assert agent.jobs["a"]["env"] == {"B": "2"}


@pytest.mark.parametrize(
    ("option", "before", "after"),
    [
        ("--one", {}, {"meshcron.os": "linux:1"}),
        ("--all", {"meshcron.os": "linux:1"}, {}),
        ("--one", {"role": "web"}, {"role": "web:1"}),
        ("--all", {"role": "web:1"}, {"role": "web"}),
    ],
)
def test_set_switches_a_job_between_one_machine_and_all(
    cli: Any, agent: Any, option: str, before: dict[str, str], after: dict[str, str]
) -> None:
    """`--one` and `--all` change only the count, and keep the tags that select the eligible machines."""
    agent.members[0]["Tags"] = {"role": "web"}
    agent.jobs["a"] = make_job("a", tags=before)
    assert cli("set", "a", option).exit_code == 0
    assert agent.jobs["a"]["tags"] == after


@pytest.mark.parametrize(("option", "after"), [("--all", {}), ("--one", {"meshcron.os": "linux:1"})])
def test_set_can_clear_the_tags_and_choose_one_machine_or_all(cli, agent, option, after):
    agent.jobs["a"] = make_job("a", tags={"role": "web", "site": "x"})
    assert cli("set", "a", "--clear", "tag", option).exit_code == 0
    assert agent.jobs["a"]["tags"] == after


def test_set_takes_a_new_command_after_the_separator(cli: Any, agent: Any) -> None:
    """Options after `--` belong to the job's command, not to `set`."""
    agent.jobs["a"] = make_job("a")
    cli("set", "a", "--nice", "5", "--", "ls", "--nice", "a b")
    assert patch(agent) == {"nice": 5, "command": "ls --nice 'a b'"}


@pytest.mark.parametrize(
    ("args", "code", "error"),
    [
        (["a", "30 2 * * *"], 2, "put --schedule before a schedule, and -- before a command"),
        (["a"], 2, "name a setting to change"),
        (["a", "--clear", "tmeout"], 2, 'no setting "tmeout", did you mean "timeout"?'),
        (["a", "--clear", "name"], 2, 'no setting "name"'),
        (["a", "--schedule", "@daily /bin/ls"], 2, "after --. Try: meshcron set a --schedule @daily -- /bin/ls"),
        (["a", "--schedule", "0", "4", "*", "*", "*"], 2, "in quotes. Try: meshcron set a --schedule '0 4 * * *'"),
        (["ab", "--nice", "5"], 3, 'no job named "ab", did you mean "a"?'),
        (["a", "--"], 2, "the command is missing"),
    ],
)
def test_invalid_arguments_of_set_leave_the_job_unchanged(
    cli: Any, agent: Any, args: list[str], code: int, error: str
) -> None:
    """Each mistake gets a specific error. In particular, a schedule typed as for `add` is not mistaken for a new
    command."""
    agent.jobs["a"] = make_job("a")
    result = cli("set", *args)
    assert (result.exit_code, agent.jobs["a"]) == (code, make_job("a"))
    assert error in result.stderr


def test_the_usage_line_of_set_shows_the_command_argument() -> None:
    """The arguments after `--` are parsed outside click, so they must be added to the usage line explicitly."""
    assert "[-- COMMAND...]" in set_.get_usage(click.Context(set_))


@pytest.mark.parametrize("prefix", ["CRON_TZ=Asia/Tokyo", "TZ=Asia/Tokyo"])
def test_set_suggests_a_corrected_command_if_the_tz_option_conflicts_with_the_schedule(
    cli: Any, agent: Any, prefix: str
) -> None:
    """A job's schedule begins with a time zone, and the user sets another zone with `--tz`. The error suggests a
    command that also removes the zone from the schedule."""
    agent.jobs = {"report": make_job("report", schedule=f"{prefix} 0 3 * * *")}
    agent.will_respond("PATCH", "/v1/jobs/report", refused(400, "invalid_schedule", "names a zone twice"))
    result = cli("set", "report", "--tz", "Europe/Berlin")
    assert result.exit_code == 2
    advice = result.stderr.partition("Try: meshcron ")[2]
    assert advice == "set report --schedule '0 3 * * *' --tz Europe/Berlin\n"
    assert cli(*shlex.split(advice)).exit_code == 0


def test_the_error_for_a_name_after_one_leads_to_on(cli):
    assert "takes no name. Put --on before a machine" in cli("set", "pin", "--one", "two").stderr
