"""The commands `ls`, `show`, `rm`, `toggle`, `enable` and `disable`."""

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
        "skip_reason": "",
        "wait_reason": "",
        "waits_for": [],
        "last_run": {"status": more.get("status", ""), "agents": [], "others": 0},
        **more,
    }


def test_ls_without_jobs_suggests_adding_one(cli: Any) -> None:
    """In a new cluster, the hint goes to stderr, so that stdout stays empty for pipes."""
    result = cli("ls")
    assert (result.exit_code, result.stdout) == (0, "")
    assert result.stderr == "No jobs yet. Try: meshcron add hello '@every 10s' -- echo hello\n"


def test_ls_json_without_jobs_is_an_empty_list(cli: Any) -> None:
    result = cli("ls", "--json")
    assert (result.exit_code, json.loads(result.stdout), result.stderr) == (0, [], "")


def test_ls_shows_the_state_and_machines_of_each_job(cli: Any, agent: Any) -> None:
    """`ls` prints one line per job, sorted by name. It marks disabled jobs, and shows the tags that select the
    machines."""
    with_jobs(agent, "b", status="failed", error_count=3, tags={"role": "web:1"})
    with_jobs(agent, "a", disabled=True, status="success", last_success="2026-01-31T12:00:00Z", success_count=12)
    result = cli("ls", "--utc")
    assert [line.split() for line in result.stdout.splitlines()] == [
        ["NAME", "SCHEDULE", "ZONE", "STATE", "NEXT", "LAST", "RUN", "OK", "FAILED", "WHERE"],
        ["a", "@every", "10s", "-", "disabled", "-", "2026-01-31", "12:00:00Z", "12", "0", "every", "agent"],
        ["b", "@every", "10s", "-", "failed", "-", "-", "0", "3", "role=web:1"],
    ]


def test_ls_sends_its_filters_as_query_parameters(cli: Any, agent: Any) -> None:
    result = cli("ls", "back", "--tag", "role=a b&c", "--status", "failed", "--disabled")
    assert agent.requests[-1].query == {
        "tags[role]": ["a b&c"],
        "q": ["back"],
        "health_includes": ["failed"],
        "disabled": ["true"],
    }
    assert result.stderr == "No jobs match these filters. Try: meshcron ls\n"


def test_show_lists_only_the_fields_that_are_set(cli: Any, agent: Any) -> None:
    """`show` omits empty and zero values, and formats times and maps for reading."""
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
def test_an_unknown_job_name_gets_the_closest_suggestion(cli: Any, agent: Any, command: str) -> None:
    """Every command that takes a job name prints the same error for a typo, and exits with code 3."""
    with_jobs(agent, "backup", "report")
    result = cli(command, "bakup")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: no job named "bakup", did you mean "backup"?\n'


def test_an_unknown_job_without_a_similar_name_suggests_ls(cli: Any) -> None:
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
def test_a_job_name_is_encoded_as_one_path_segment(cli: Any, agent: Any, name: str, path: str) -> None:
    """Special characters in a job name cannot change the path or add a query."""
    cli("show", name)
    assert agent.requests[0].path == path


def test_rm_removes_several_jobs_and_confirms_each(cli: Any, agent: Any) -> None:
    with_jobs(agent, "a", "b", "c")
    result = cli("rm", "a", "b")
    assert (result.exit_code, result.stdout) == (0, 'Removed job "a".\nRemoved job "b".\n')
    assert list(agent.jobs) == ["c"]


def test_rm_removes_existing_jobs_and_reports_missing_ones(cli: Any, agent: Any) -> None:
    """If some jobs do not exist, `rm` names them and exits with code 3."""
    with_jobs(agent, "backup", "b", "c")
    result = cli("rm", "x", "b", "bakup", "c")
    assert (result.exit_code, result.stdout) == (3, 'Removed job "b".\nRemoved job "c".\n')
    assert result.stderr == 'meshcron: no job named "x", "bakup"; "meshcron ls" lists the jobs\n'
    agent.jobs["b"] = agent.jobs["backup"] | {"name": "b"}
    result = cli("rm", "bakup", "b", "--json")
    assert (result.exit_code, [job["name"] for job in json.loads(result.stdout)]) == (3, ["b"])
    assert result.stderr == 'meshcron: no job named "bakup", did you mean "backup"?\n'
    assert list(agent.jobs) == ["backup"]


def test_rm_lists_the_executions_that_are_still_running(cli: Any, agent: Any) -> None:
    """Removing a job does not stop its open runs, so `rm` prints their IDs."""
    with_jobs(agent, "a")
    reply = type(
        "Reply", (), {"status": 200, "value": agent.jobs["a"], "headers": {"X-Meshcron-Open": "17-one,18-zw%C3%B6lf"}}
    )
    agent.will_respond("DELETE", "/v1/jobs/a", reply())
    assert cli("rm", "a").stdout == 'Removed job "a". Still running: 17-one, 18-zwölf\n'


def test_enable_and_disable_are_idempotent(cli: Any, agent: Any) -> None:
    """Disabling a job that is already disabled sends no write request. `toggle` always changes the state."""
    with_jobs(agent, "a")
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert cli("enable", "a").stdout == 'Enabled job "a". Next run: -\n'
    assert cli("toggle", "a").stdout == 'Disabled job "a".\n'
    assert [each.path for each in agent.requests if each.method == "POST"] == ["/v1/jobs/a/toggle"] * 3


def test_a_job_stays_disabled_if_two_clients_disable_it_at_the_same_time(cli: Any, agent: Any) -> None:
    """Another client disables the job after the CLI has read it. The CLI reads the job again instead of toggling it
    back on."""
    with_jobs(agent, "a")

    def concurrent_toggle(_: Any) -> None:
        agent.on_read = lambda _: None
        agent.toggle("a")

    agent.on_read = concurrent_toggle
    assert cli("disable", "a").stdout == 'Disabled job "a".\n'
    assert agent.jobs["a"]["disabled"] is True
    agent.on_read = concurrent_toggle
    assert cli("toggle", "a").stdout == 'Disabled job "a".\n'


def test_enable_gives_up_if_the_job_keeps_changing(cli: Any, agent: Any) -> None:
    """After five conflicting attempts, the CLI prints the agent's error."""
    with_jobs(agent, "a", disabled=True)
    agent.on_read = lambda _: (agent.toggle("a"), agent.toggle("a"))
    result = cli("enable", "a")
    assert (result.exit_code, result.stderr) == (2, "meshcron: the job is at another revision\n")
    assert len(agent.requests) == 10


def test_ls_shows_that_the_last_tick_was_skipped(cli: Any, agent: Any) -> None:
    """If the last tick was skipped, `ls` shows the reason in color instead of the earlier success. A job that is
    running is still shown as running."""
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
    """A job waits for a lock, and its last tick was skipped. `ls` shows the lock that it waits for, rather than the
    skipped tick."""
    why = "lock db is held by backup on db1"
    agent.jobs = {"report": make_job("report", status="success", skip_reason="agent down", wait_reason=why)}
    agent.jobs["well"] = make_job("well", status="success", skip_reason="", wait_reason="")
    assert f"waiting: {why}" in cli("ls").stdout
    assert [line.split()[0] for line in cli("ls", "--status", "waiting").stdout.splitlines()] == ["NAME", "report"]
    shown = [line.split(maxsplit=1) for line in cli("show", "report").stdout.splitlines()]
    assert ["wait_reason", why] in shown
    assert ["status", "success"] in shown


def test_ls_names_the_offline_machines_that_will_catch_up(cli: Any, agent: Any) -> None:
    """A job has runs to catch up on a laptop that is offline. `ls` shows the job's last result, followed by "waits for
    laptop"."""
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
    """If a tag is mistyped or the job's only machine is offline, `ls` reports it immediately, instead of after the next
    tick."""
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
def test_ls_shows_the_time_zone_of_a_schedule(cli: Any, agent: Any, schedule: str, timezone: str, zone: str) -> None:
    """`0 3 * * *` is ambiguous without its time zone. Schedules such as `@every` and `@reboot` have no zone."""
    agent.jobs["a"] = make_job("a", schedule=schedule, timezone=timezone, status="success")
    line = cli("ls").stdout.splitlines()[1]
    assert line.removeprefix(f"a     {schedule}").split()[:2] == [zone, "success"]


def test_several_jobs_are_disabled_at_once(cli: Any, agent: Any) -> None:
    """Like `rm`, `disable` accepts several names. If one job does not exist, the others are still disabled, and the
    exit code is 3."""
    with_jobs(agent, "a", "b", "c")
    result = cli("disable", "a", "nosuch", "b")
    assert result.exit_code == 3
    assert result.stdout == 'Disabled job "a".\nDisabled job "b".\n'
    assert [job["disabled"] for job in agent.jobs.values()] == [True, True, False]
    assert [job["name"] for job in json.loads(cli("enable", "a", "b", "--json").stdout)] == ["a", "b"]


def test_disable_all_prints_the_command_that_undoes_it(cli: Any, agent: Any) -> None:
    """The suggested `enable` command omits jobs that were already disabled. `enable --all` enables every job."""
    with_jobs(agent, "a", "b")
    with_jobs(agent, "old", disabled=True)
    result = cli("disable", "--all")
    assert all(job["disabled"] for job in agent.jobs.values())
    assert result.stderr == "To enable them again: meshcron enable a b\n"
    assert cli("enable", "--all").exit_code == 0
    assert not any(job["disabled"] for job in agent.jobs.values())


def test_enable_all_prints_an_empty_json_list_if_no_job_is_disabled(cli: Any, agent: Any) -> None:
    with_jobs(agent, "a")
    assert json.loads(cli("enable", "--all", "--json").stdout) == []


@pytest.mark.parametrize("args", [["disable"], ["enable"], ["disable", "a", "--all"]])
def test_enable_and_disable_need_either_job_names_or_all(cli: Any, agent: Any, args: list[str]) -> None:
    """An empty list of names, as from an unset shell variable, must not mean all jobs."""
    result = cli(*args)
    assert (result.exit_code, agent.requests) == (2, [])
    assert "specify one or more jobs, or --all" in result.stderr


@pytest.mark.parametrize(("schedule", "shown"), [("0 3 * * *", "timezone        UTC\n"), ("@every 10s", "")])
def test_show_prints_the_time_zone_only_if_the_schedule_needs_one(
    cli: Any, agent: Any, schedule: str, shown: str
) -> None:
    """`show` prints UTC for a schedule with a time of day, even if the job sets no zone."""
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
    """If a run failed on some of its machines, `ls` and `show` report that, even if the last execution to finish
    succeeded."""
    agent.jobs = {"bk": make_job("bk", status="success", last_run=last_run)}
    assert f"  {shown}  " in cli("ls").stdout
    assert shown in cli("show", "bk").stdout
    assert (f"\x1b[31m{shown}" in cli("ls", color=True).stdout) is (shown != "success")


def test_a_job_without_health_is_listed_by_its_last_result(cli: Any, agent: Any) -> None:
    """The API omits `health` if a job ends a run while its response is made. That must not fail the command."""
    agent.jobs = {name: make_job(name, status=name) for name in ("lost", "success")}
    assert (cli("ls", "--status", "overdue").exit_code, cli("ls", "--status", "overdue").stdout) == (0, "")
    assert [line.split()[0] for line in cli("ls", "--status", "lost").stdout.splitlines()] == ["NAME", "lost"]


def test_rm_suggests_the_kill_command_for_open_executions(cli: Any, agent: Any) -> None:
    """After a job is removed, its executions can be killed only by ID."""
    agent.jobs = {"stuck": make_job("stuck")}
    agent.will_respond("DELETE", "/v1/jobs/stuck", Reply(200, {}, {"X-Meshcron-Open": "4-one"}))
    result = cli("rm", "stuck")
    assert result.stdout == 'Removed job "stuck". Still running: 4-one\n'
    assert result.stderr == "To stop it: meshcron kill 4-one\n"


@pytest.mark.parametrize("status", ["lost", "failed", "timeout"])
def test_ls_shows_the_failure_of_a_job_even_if_its_machine_is_offline(cli: Any, agent: Any, status: str) -> None:
    agent.jobs = {"backup": make_job("backup", status=status, skip_reason="", tags={"meshcron.host": "nas"})}
    agent.stranded = frozenset({"backup"})
    assert f"  {status}, no online agent has its tags  " in cli("ls").stdout
    assert f"\x1b[31m{status}, " in cli("ls", color=True).stdout


def test_show_prints_the_lists_of_a_notify_rule_with_commas(cli: Any, agent: Any) -> None:
    with_jobs(agent, "a", notify={"after": 1, "to": ["check", "hook"], "on": ["failure"]})
    assert "  after=1, on=failure, to=check,hook\n" in cli("show", "a").stdout


@pytest.mark.parametrize(("shell", "expected"), [(True, "yes"), (False, "no")])
def test_show_always_prints_a_boolean_field_whose_default_is_true(
    cli: Any, agent: Any, shell: bool, expected: str
) -> None:
    agent.jobs["a"] = make_job("a", shell=shell, ephemeral=False)
    rows = [line.replace(":", " ").split() for line in cli("show", "a").stdout.splitlines()]
    assert [row for row in rows if row[0] in {"shell", "ephemeral"}] == [["shell", expected]]


def test_ls_names_the_machines_that_missed_an_otherwise_successful_run(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", status="success", missed={"agents": ["laptop", "nas"]})
    assert "missed on laptop, nas" in cli("ls").stdout


def test_ls_sorts_by_the_next_run(cli: Any, agent: Any) -> None:
    """Jobs without a next run come last. The times are compared as instants, not as text."""
    times = {"c": "2030-01-01T11:00:00+02:00", "b": "2030-01-01T10:00:00Z", "a": "0001-01-01T00:00:00Z"}
    agent.jobs = {name: make_job(name, next=times[name]) for name in "bac"}
    assert [line[0] for line in cli("ls").stdout.splitlines()[1:]] == list("abc")
    assert [line[0] for line in cli("ls", "--sort", "next").stdout.splitlines()[1:]] == list("cba")
    assert [job["name"] for job in json.loads(cli("ls", "--sort", "next", "--json").stdout)] == list("cba")
