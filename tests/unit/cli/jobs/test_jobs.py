"""ls, show, rm, toggle, enable, disable against an agent that has a few jobs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.unit.cli.conftest import Reply, make_job


def with_jobs(agent: Any, *names: str, **more: Any) -> None:
    for name in names:
        agent.jobs[name] = agent_job(name, **more)


def agent_job(name: str, **more: Any) -> dict[str, Any]:
    never = "0001-01-01T00:00:00Z"
    return {
        "name": name,
        "schedule": "@every 10s",
        "timezone": "",
        "command": "true",
        "disabled": False,
        "tags": {},
        "status": "",
        "next": never,
        "last_success": never,
        "last_error": never,
        "success_count": 0,
        "error_count": 0,
        **more,
    }


def test_ls_without_jobs_says_how_to_make_one(cli: Any) -> None:
    """A new cluster: stdout stays empty for pipes, the person is told what to type."""
    result = cli("ls")
    assert (result.exit_code, result.stdout) == (0, "")
    assert result.stderr == "No jobs yet. Try: meshcron add hello '@every 10s' -- echo hello\n"


def test_ls_json_without_jobs_is_an_empty_list(cli: Any) -> None:
    """Programs get the API's own answer."""
    result = cli("ls", "--json")
    assert (result.exit_code, json.loads(result.stdout), result.stderr) == (0, [], "")


def test_ls_shows_state_and_place(cli: Any, agent: Any) -> None:
    """One line a job, by name; a disabled one says so, tags say where."""
    with_jobs(agent, "b", status="failed", error_count=3, tags={"role": "web:1"})
    with_jobs(agent, "a", disabled=True, status="success", last_success="2026-01-31T12:00:00Z", success_count=12)
    result = cli("ls", "--utc")
    assert [line.split() for line in result.stdout.splitlines()] == [
        ["NAME", "SCHEDULE", "ZONE", "STATE", "NEXT", "LAST", "RUN", "OK", "FAILED", "WHERE"],
        ["a", "@every", "10s", "-", "disabled", "-", "2026-01-31", "12:00:00Z", "12", "0", "every", "agent"],
        ["b", "@every", "10s", "-", "failed", "-", "-", "0", "3", "role=web:1"],
    ]


def test_ls_asks_the_agent_to_filter(cli: Any, agent: Any) -> None:
    """Filters become the API's own, encoded."""
    result = cli("ls", "back", "--tag", "role=a b&c", "--status", "failed", "--disabled")
    assert agent.requests[-1].query == {
        "tags[role]": ["a b&c"],
        "q": ["back"],
        "health": ["failed"],
        "disabled": ["true"],
    }
    assert result.stderr == "No jobs match these filters. Try: meshcron ls\n"


def test_show_lists_what_is_set(cli: Any, agent: Any) -> None:
    """Defaults are left out, times are readable, tags are words."""
    with_jobs(
        agent,
        "a",
        owner="Ann",
        retries=2,
        env={"A": "1"},
        shell=True,
        cwd="",
        timeout="0s",
        limits={"memory": 0},
        last_error="2026-01-31T12:00:00Z",
    )
    result = cli("show", "a", "--utc")
    assert result.exit_code == 0
    shown = dict(line.split(maxsplit=1) for line in result.stdout.splitlines())
    assert shown["where"] == "every agent"
    assert shown["owner"] == "Ann"
    assert shown["env"] == "A=1"
    assert shown["shell"] == "yes"
    assert shown["last_error"].startswith("2026-01-31 12:00:00Z (")
    assert shown["runs"] == "0 succeeded, 0 failed"
    assert not shown.keys() & {"cwd", "next", "limits", "timeout"}


@pytest.mark.parametrize(
    "command", ["show", "rm", "toggle", "enable", "disable", "run", "history", "output", "kill", "next"]
)
def test_an_unknown_job_is_named_with_its_nearest(cli: Any, agent: Any, command: str) -> None:
    """Every command that takes a NAME answers a wrong one alike, with code 3."""
    with_jobs(agent, "backup", "report")
    result = cli(command, "bakup")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: no job named "bakup", did you mean "backup"?\n'


def test_an_unknown_job_unlike_any_other(cli: Any) -> None:
    """Nothing is alike: the message says how to see what there is."""
    result = cli("show", "x")
    assert result.exit_code == 3
    assert result.stderr == "meshcron: no job named 'x'; \"meshcron ls\" lists the jobs\n"


@pytest.mark.parametrize(
    ("name", "path"),
    [
        ("a/b", "/v1/jobs/a%2Fb"),
        ("..", "/v1/jobs/%2E%2E"),
        ("a b?c#d", "/v1/jobs/a%20b%3Fc%23d"),
        ("nächtlich", "/v1/jobs/n%C3%A4chtlich"),
        ("100%", "/v1/jobs/100%25"),
    ],
)
def test_names_are_encoded_whole(cli: Any, agent: Any, name: str, path: str) -> None:
    """No name, however odd, becomes another path, a query or a traversal."""
    cli("show", name)
    assert agent.requests[0].path == path


def test_rm_removes_each(cli: Any, agent: Any) -> None:
    """Several names in one go, each confirmed."""
    with_jobs(agent, "a", "b", "c")
    result = cli("rm", "a", "b")
    assert (result.exit_code, result.stdout) == (0, 'Removed job "a".\nRemoved job "b".\n')
    assert list(agent.jobs) == ["c"]


def test_rm_removes_the_others_where_one_is_missing(cli: Any, agent: Any) -> None:
    """Code 3, and each missing one is named."""
    with_jobs(agent, "backup", "b", "c")
    result = cli("rm", "x", "b", "bakup", "c")
    assert (result.exit_code, result.stdout) == (3, 'Removed job "b".\nRemoved job "c".\n')
    assert result.stderr == 'meshcron: no job named "x", "bakup"; "meshcron ls" lists the jobs\n'
    agent.jobs["b"] = agent.jobs["backup"] | {"name": "b"}
    result = cli("rm", "bakup", "b", "--json")
    assert (result.exit_code, [job["name"] for job in json.loads(result.stdout)]) == (3, ["b"])
    assert result.stderr == 'meshcron: no job named "bakup", did you mean "backup"?\n'
    assert list(agent.jobs) == ["backup"]


def test_rm_says_what_still_runs(cli: Any, agent: Any) -> None:
    """A removed job's open runs go on; their ids are named."""
    with_jobs(agent, "a")
    reply = type(
        "Reply", (), {"status": 200, "value": agent.jobs["a"], "headers": {"X-Meshcron-Open": "17-one,18-zw%C3%B6lf"}}
    )
    agent.will_answer("DELETE", "/v1/jobs/a", reply())
    assert cli("rm", "a").stdout == 'Removed job "a". Still running: 17-one, 18-zwölf\n'


def test_enable_and_disable_are_idempotent(cli: Any, agent: Any) -> None:
    """Asked twice, the second asks the agent for nothing; toggle always turns."""
    with_jobs(agent, "a")
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert cli("enable", "a").stdout == 'Enabled job "a". Next run: -\n'
    assert cli("toggle", "a").stdout == 'Disabled job "a".\n'
    assert [each.path for each in agent.requests if each.method == "POST"] == ["/v1/jobs/a/toggle"] * 3


def test_two_disable_a_job_at_the_same_time(cli: Any, agent: Any) -> None:
    """Both have read that it is enabled: the second reads again instead of enabling it."""
    with_jobs(agent, "a")

    def other(_: Any) -> None:
        agent.on_read = lambda _: None
        agent.toggle("a")

    agent.on_read = other
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert agent.jobs["a"]["disabled"] is True
    agent.on_read = other
    assert cli("toggle", "a").stdout == 'Disabled job "a".\n'


def test_a_job_that_is_changed_all_the_time_is_given_up(cli: Any, agent: Any) -> None:
    """With the agent's own word, after a few tries."""
    with_jobs(agent, "a", disabled=True)
    agent.on_read = lambda _: (agent.toggle("a"), agent.toggle("a"))
    result = cli("enable", "a")
    assert (result.exit_code, result.stderr) == (2, "meshcron: the job is at another revision\n")
    assert len(agent.requests) == 10


def test_ls_shows_that_the_last_tick_was_skipped(cli: Any, agent: Any) -> None:
    """The only machine of a job has died: `ls` does not go on saying "success", and says why, in colour. A job that
    runs while a tick of it is skipped runs."""
    agent.jobs = {
        "backup": make_job("backup", status="success", skip_reason="agent down"),
        "long": make_job("long", status="running", skip_reason="overlap: the last run is still open"),
        "well": make_job("well", status="success", skip_reason=""),
    }
    lines = cli("ls").stdout.splitlines()
    assert "skipped: agent down" in lines[1]
    assert " running " in lines[2]
    assert " success " in lines[3]
    assert "\x1b[33mskipped: agent down" in cli("ls", color=True).stdout
    assert [line.split()[0] for line in cli("ls", "--status", "skipped").stdout.splitlines()] == [
        "NAME",
        "backup",
        "long",
    ]


def test_ls_says_why_a_job_waits(cli: Any, agent: Any) -> None:
    """That its last tick was skipped matters less."""
    why = "lock db is held by backup on db1"
    agent.jobs = {"report": make_job("report", status="success", skip_reason="agent down", wait_reason=why)}
    agent.jobs["well"] = make_job("well", status="success", skip_reason="", wait_reason="")
    assert f"waiting: {why}" in cli("ls").stdout
    assert [line.split()[0] for line in cli("ls", "--status", "waiting").stdout.splitlines()] == ["NAME", "report"]
    shown = [line.split(maxsplit=1) for line in cli("show", "report").stdout.splitlines()]
    assert ["wait_reason", why] in shown
    assert ["status", "success"] in shown


def test_ls_names_the_machines_that_will_make_up_for_a_run(cli: Any, agent: Any) -> None:
    """They are down. It still says how the last run went, and never that no agent has the tags."""
    agent.jobs = {"backup": make_job("backup", status="success", skip_reason="", waits_for=["laptop"], tags={"a": "b"})}
    agent.jobs["all"] = make_job("all", status="failed", skip_reason="", waits_for=["a", "b", "c", "d"])
    agent.jobs["new"] = make_job("new", status="", skip_reason="", waits_for=["laptop"])
    agent.jobs["well"] = make_job("well", status="success", skip_reason="", waits_for=[])
    agent.stranded = frozenset({"backup"})
    states = [line.split("  -  ")[1].strip() for line in cli("ls").stdout.splitlines()[1:]]
    assert states == ["failed, waits for 4 agents", "success, waits for laptop", "waits for laptop", "success"]
    found = cli("ls", "--status", "waiting").stdout.splitlines()
    assert [line.split()[0] for line in found] == ["NAME", "all", "backup", "new"]


def test_ls_shows_that_no_agent_can_run_a_job(cli: Any, agent: Any) -> None:
    """A tag with a slip in it, or the only machine has died: `ls` says so at once, not after the tick of the night."""
    agent.jobs = {
        name: make_job(name, status="success", skip_reason="", tags={"role": "wbe"})
        for name in ("backup", "off", "well")
    }
    agent.jobs["off"]["disabled"] = True
    agent.stranded = frozenset({"backup", "off"})
    states = [line.split("  -  ")[1].strip() for line in cli("ls").stdout.splitlines()[1:]]
    assert states == ["no online agent has its tags", "disabled", "success"]
    assert "\x1b[33mno online agent has its tags" in cli("ls", color=True).stdout


@pytest.mark.parametrize(
    ("schedule", "timezone", "zone"),
    [
        ("0 3 * * *", "", "UTC"),
        ("0 3 * * *", "Europe/Berlin", "Europe/Berlin"),
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", "", "Asia/Tokyo"),
        ("@daily", "", "UTC"),
        ("@every 10s", "", "-"),
        ("@reboot", "Europe/Berlin", "-"),
    ],
)
def test_ls_shows_the_zone(cli: Any, agent: Any, schedule: str, timezone: str, zone: str) -> None:
    """`0 3 * * *` is no time of day without its zone. Some schedules have none."""
    agent.jobs["a"] = make_job("a", schedule=schedule, timezone=timezone, status="success")
    line = cli("ls").stdout.splitlines()[1]
    assert line.removeprefix(f"a     {schedule}").split()[:2] == [zone, "success"]


def test_several_jobs_are_disabled_at_once(cli: Any, agent: Any) -> None:
    """As `rm` takes several names: the others are done where one does not exist, and the code says so."""
    with_jobs(agent, "a", "b", "c")
    result = cli("disable", "a", "nosuch", "b")
    assert result.exit_code == 3
    assert result.stdout == 'Disabled job "a".\nDisabled job "b".\n'
    assert [job["disabled"] for job in agent.jobs.values()] == [True, True, False]
    assert [job["name"] for job in json.loads(cli("enable", "a", "b", "--json").stdout)] == ["a", "b"]


def test_all_jobs_are_disabled_and_enabled_again(cli: Any, agent: Any) -> None:
    """One that was disabled before stays so afterwards: the line that takes it back names the others."""
    with_jobs(agent, "a", "b")
    with_jobs(agent, "old", disabled=True)
    result = cli("disable", "--all")
    assert all(job["disabled"] for job in agent.jobs.values())
    assert result.stderr == "To enable them again: meshcron enable a b\n"
    assert cli("enable", "--all").exit_code == 0
    assert not any(job["disabled"] for job in agent.jobs.values())


@pytest.mark.parametrize("words", [["disable"], ["enable"], ["disable", "a", "--all"]])
def test_names_or_all(cli: Any, agent: Any, words: list[str]) -> None:
    """An empty list, as of a script's variable, is not every job."""
    result = cli(*words)
    assert (result.exit_code, agent.requests) == (2, [])
    assert "specify one or more jobs, or --all" in result.stderr


@pytest.mark.parametrize(("schedule", "shown"), [("0 3 * * *", "timezone        UTC\n"), ("@every 10s", "")])
def test_show_names_the_zone(cli: Any, agent: Any, schedule: str, shown: str) -> None:
    """Also where nobody chose it, and only where it matters."""
    agent.jobs["a"] = make_job("a", schedule=schedule)
    lines = cli("show", "a").stdout.splitlines(keepends=True)
    assert "".join(line for line in lines if line.startswith("timezone")) == shown


@pytest.mark.parametrize(
    ("last_run", "shown"),
    [
        ({"status": "failed", "agents": ["one"], "others": 2}, "failed on one"),
        ({"status": "timeout", "agents": ["one", "two"], "others": 1}, "timeout on one, two"),
        ({"status": "failed", "agents": ["a", "b", "c", "d"], "others": 3}, "failed on 4 of 7 agents"),
        ({"status": "failed", "agents": ["one"], "others": 0}, "failed"),
        ({"status": "success", "agents": ["one", "two"], "others": 0}, "success"),
    ],
)
def test_ls_shows_where_the_last_run_failed(cli: Any, agent: Any, last_run: dict[str, Any], shown: str) -> None:
    """One of three backups failed, and the last to end succeeded."""
    agent.jobs = {"bk": make_job("bk", status="success", last_run=last_run)}
    assert f"  {shown}  " in cli("ls").stdout
    assert shown in cli("show", "bk").stdout
    assert (f"\x1b[31m{shown}" in cli("ls", color=True).stdout) is (shown != "success")


def test_ls_filters_by_itself_where_an_older_agent_does_not(cli: Any, agent: Any) -> None:
    """An agent that does not know the filter answers with every job."""
    agent.jobs = {name: make_job(name, status=name) for name in ("failed", "success")}
    assert [line.split()[0] for line in cli("ls", "--status", "failed").stdout.splitlines()] == ["NAME", "failed"]


def test_rm_names_the_command_that_ends_what_still_runs(cli: Any, agent: Any) -> None:
    """Once the job is gone its name ends nothing."""
    agent.jobs = {"stuck": make_job("stuck")}
    agent.will_answer("DELETE", "/v1/jobs/stuck", Reply(200, {}, {"X-Meshcron-Open": "4-one"}))
    result = cli("rm", "stuck")
    assert result.stdout == 'Removed job "stuck". Still running: 4-one\n'
    assert result.stderr == "To stop it: meshcron kill 4-one\n"


@pytest.mark.parametrize("status", ["lost", "failed", "timeout"])
def test_an_offline_machine_does_not_hide_a_failure(cli: Any, agent: Any, status: str) -> None:
    agent.jobs = {"backup": make_job("backup", status=status, skip_reason="", tags={"meshcron.host": "nas"})}
    agent.stranded = frozenset({"backup"})
    assert f"  {status}, no online agent has its tags  " in cli("ls").stdout
    assert f"\x1b[31m{status}, " in cli("ls", color=True).stdout


def test_show_prints_the_lists_of_a_notify_rule_as_words(cli: Any, agent: Any) -> None:
    with_jobs(agent, "a", notify={"after": 1, "to": ["check", "hook"], "on": ["failure"]})
    assert "  after=1, on=failure, to=check,hook\n" in cli("show", "a").stdout


@pytest.mark.parametrize(("shell", "word"), [(True, "yes"), (False, "no")])
def test_show_prints_a_boolean_that_is_true_by_default(cli: Any, agent: Any, shell: bool, word: str) -> None:
    agent.jobs["a"] = make_job("a", shell=shell, ephemeral=False)
    rows = [line.replace(":", " ").split() for line in cli("show", "a").stdout.splitlines()]
    assert [row for row in rows if row[0] in {"shell", "ephemeral"}] == [["shell", word]]


def test_a_run_that_some_machines_missed_is_no_success(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", status="success", missed={"agents": ["laptop", "nas"]})
    assert "missed on laptop, nas" in cli("ls").stdout


def test_ls_sorts_by_the_next_run(cli: Any, agent: Any) -> None:
    """Jobs without a next run come last. The times are compared as instants, not as text."""
    times = {"c": "2030-01-01T11:00:00+02:00", "b": "2030-01-01T10:00:00Z", "a": "0001-01-01T00:00:00Z"}
    agent.jobs = {name: make_job(name, next=times[name]) for name in "bac"}
    assert [line[0] for line in cli("ls").stdout.splitlines()[1:]] == list("abc")
    assert [line[0] for line in cli("ls", "--sort", "next").stdout.splitlines()[1:]] == list("cba")
    assert [job["name"] for job in json.loads(cli("ls", "--sort", "next", "--json").stdout)] == list("cba")
