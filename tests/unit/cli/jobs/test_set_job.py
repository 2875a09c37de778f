"""set: what is named changes, all else stays."""

from __future__ import annotations

import shlex
from typing import Any

import click
import pytest

from meshcron.cli.jobs.add import add
from meshcron.cli.jobs.set_job import set_
from tests.unit.cli.conftest import make_job, refused


def patch(agent: Any) -> Any:
    """The body of the request that changed the job."""
    return next(each.body for each in agent.requests if each.method == "PATCH")


def test_a_schedule_changes_and_nothing_else(cli: Any, agent: Any) -> None:
    """The everyday change. `add --replace` would have dropped the tag that keeps the backup on one machine."""
    agent.jobs["backup"] = make_job(
        "backup", tags={"meshcron.os": "linux:1"}, timezone="Europe/Berlin", timeout="2h0m0s"
    )
    result = cli("set", "backup", "--schedule", "30 2 * * *")
    assert (result.exit_code, result.stderr) == (0, "")
    assert patch(agent) == {"schedule": "30 2 * * *"}
    assert result.stdout.startswith('Updated job "backup": daily at 02:30 Europe/Berlin')


def test_every_setting_of_add() -> None:
    """What can be said when a job is made can be changed later."""
    later = {"run_now", "replace", "schedule", "command", "name"}
    of_add, of_set = ({str(each.name) for each in command.params} for command in (add, set_))
    assert of_add - later <= of_set


def test_settings_go_back_to_their_default(cli: Any, agent: Any) -> None:
    """--clear takes names of options, and single keys. Beside --tag it means only this tag."""
    agent.jobs["a"] = make_job("a", tags={"role": "web", "site": "x"}, env={"A": "1", "B": "2"})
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
def test_one_agent_or_all(cli: Any, agent: Any, option: str, before: dict[str, str], after: dict[str, str]) -> None:
    """The job keeps the tags that say which agents may run it."""
    agent.members[0]["Tags"] = {"role": "web"}
    agent.jobs["a"] = make_job("a", tags=before)
    assert cli("set", "a", option).exit_code == 0
    assert agent.jobs["a"]["tags"] == after


def test_another_command(cli: Any, agent: Any) -> None:
    """It stands after --, with options of its own."""
    agent.jobs["a"] = make_job("a")
    cli("set", "a", "--nice", "5", "--", "ls", "--nice", "a b")
    assert patch(agent) == {"nice": 5, "command": "ls --nice 'a b'"}


@pytest.mark.parametrize(
    ("words", "code", "said"),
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
def test_slips_change_nothing(cli: Any, agent: Any, words: list[str], code: int, said: str) -> None:
    """A schedule typed as for `add` is not taken for a new command."""
    agent.jobs["a"] = make_job("a")
    result = cli("set", *words)
    assert (result.exit_code, agent.jobs["a"]) == (code, make_job("a"))
    assert said in result.stderr


def test_there_is_a_help_for_it() -> None:
    """The words after -- are set aside by hand, so the usage line must still tell of them."""
    assert "[-- COMMAND...]" in set_.get_usage(click.Context(set_))


@pytest.mark.parametrize("prefix", ["CRON_TZ=Asia/Tokyo", "TZ=Asia/Tokyo"])
def test_a_time_zone_beside_that_of_the_schedule(cli: Any, agent: Any, prefix: str) -> None:
    """The schedule names a zone itself: the error has the command line that replaces it."""
    agent.jobs = {"report": make_job("report", schedule=f"{prefix} 0 3 * * *")}
    agent.will_answer("PATCH", "/v1/jobs/report", refused(400, "invalid_schedule", "names a zone twice"))
    result = cli("set", "report", "--tz", "Europe/Berlin")
    assert result.exit_code == 2
    advice = result.stderr.partition("Try: meshcron ")[2]
    assert advice == "set report --schedule '0 3 * * *' --tz Europe/Berlin\n"
    assert cli(*shlex.split(advice)).exit_code == 0
