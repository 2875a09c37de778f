"""On a terminal, commands use the web UI's terms and fit the width. Piped output stays unchanged for scripts."""

from __future__ import annotations

import re

import pytest

from meshcron.cli.status.state import FILTERS
from meshcron.domain.model import HOST_TAG, Job, on_one_agent
from meshcron.web.widgets import where
from tests.unit.cli.conftest import COLUMNS, Reply, make_execution, make_job, make_member


def test_status_gives_each_pause_its_own_lines(terminal, cli, agent):
    tags = [{"tag": f"role=web{n}", "until": "2999-01-01T14:00:00Z", "by": "somebody on nas"} for n in range(5)]
    agent.will_respond("GET", "/v1/pause", *[Reply(200, {"paused": False, "tags": tags, "jobs": []})] * 2)
    shown = terminal("status")
    assert max(map(len, shown.splitlines())) <= COLUMNS
    assert sum(line[12:].startswith("paused on machines") for line in shown.splitlines()) == 5
    assert " ".join(shown.split()).count("by a local user on nas") == 5
    assert cli("status").stdout.count("by somebody on nas; paused on") == 4


@pytest.mark.parametrize("role", ["standby", "worker"])
def test_the_members_command_calls_a_dead_member_offline_on_a_terminal_and_failed_in_a_pipe(terminal, cli, agent, role):
    """Scripts parse piped output, so it keeps the words `alive` and `failed`. A terminal shows `online` and `offline`
    instead."""
    agent.members = [make_member("a", leader=True), make_member("b", Status=4, voter=False, role=role)]
    for shown, expected in (
        # A terminal shows the role `standby` or `worker`.
        (terminal("members"), [["online", "leader"], ["offline", role]]),
        (cli("members").stdout, [["alive", "leader"], ["failed", "agent"]]),
    ):
        assert [line.split()[1:3] for line in shown.splitlines()[1:3]] == expected
    assert "2 (1 online, 1 offline; 1 voter)" in terminal("status")


def test_a_run_on_an_offline_machine_is_not_shown_as_running(terminal, cli, agent):
    """On a terminal, executions on the offline machine are shown as "machine offline". The execution on the online
    machine is still shown as running."""
    agent.members, agent.mesh = [make_member("one"), make_member("nas", Status=4)], {"failed": 1}
    for job, machine in (("backup", "nas"), ("both", "nas"), ("both", "one")):
        agent.jobs[job] = make_job(job, status="running")
        agent.executions.append(make_execution(job, f"1-{machine}", status="running", node_name=machine))
    shown = terminal("history")
    assert (shown.count("machine offline"), shown.count("running")) == (2, 1)
    assert cli("history").stdout.count("running") == 3


def test_a_run_on_a_sleeping_machine_is_shown_as_asleep(terminal, cli, agent):
    agent.members, agent.jobs["backup"] = [make_member("nas", Status=4)], make_job("backup", status="running")
    agent.executions.append(
        make_execution("backup", "1-nas", status="running", node_name="nas", reason="nas is asleep")
    )
    assert " nas asleep " in " ".join(terminal("history").split())
    assert " nas running " in " ".join(cli("history").stdout.split())


def test_ls_needs_only_two_api_requests_while_all_machines_are_online(terminal, agent):
    agent.jobs["backup"], agent.mesh = make_job("backup", status="running"), {"failed": 0}
    terminal("ls")
    assert [one.path for one in agent.requests] == ["/v1/jobs", "/v1/"]


def test_a_multiline_command_is_printed_with_its_line_breaks(terminal, cli, agent):
    """Newlines in a job's command are kept, but other control characters are still replaced."""
    added = cli("add", "a", "@daily", "--", "#!/usr/bin/env python3\nif 1:\n\tprint(42)\x1b\n")
    assert "the command is:\n  #!/usr/bin/env python3\n  if 1:\n          print(42)�\n" in added.stderr
    agent.jobs["a"]["command"] = "date\nuptime"
    assert "uptime" in [line.strip() for line in terminal("show", "a").splitlines()]


def test_the_help_of_add_fits_in_80_columns(terminal):
    assert [line for line in terminal("add", "--help").splitlines() if len(line) > COLUMNS] == []


def test_the_help_of_ls_names_every_status(terminal):
    assert set(FILTERS) <= set(re.findall(r"\w+", terminal("ls", "--help")))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"tags": {HOST_TAG: "nas"}}, "nas"),
        ({"tags": on_one_agent({HOST_TAG: "nas"}, [])}, "nas"),
        ({"tags": {HOST_TAG: "nas", "role": "db"}}, "nas with role=db"),
        ({"tags": on_one_agent({}, ["linux"])}, "any one"),
        pytest.param(
            {"tags": on_one_agent({}, ["linux"]), "container": "db"},
            "container db",
            id="fields4-where container db runs",
        ),
        pytest.param({"tags": {"meshcron.os": "linux"}}, "all machines", id="fields5-meshcron.os=linux"),
    ],
)
def test_ls_describes_built_in_tags_in_plain_language(terminal, cli, agent, fields, expected):
    agent.jobs["a"] = make_job("a", **fields)
    assert terminal("ls", columns=200).splitlines()[1].endswith(f"  {expected}")
    assert all(f"{key}={value}" in cli("ls").stdout for key, value in fields["tags"].items())


@pytest.mark.parametrize(
    ("fields", "words", "piped"),
    [
        ({}, "all machines", "every agent"),
        ({"tags": {"role": "db:1"}}, "one of role=db", "role=db:1"),
        ({"tags": {"site": "a", "role": "web:2"}}, "2 of role=web site=a", "role=web:2, site=a"),
        ({"tags": {"meshcron.os": "linux:2"}}, "any 2", "meshcron.os=linux:2"),
        ({"tags": {"meshcron.os": "freebsd"}}, "meshcron.os=freebsd", "meshcron.os=freebsd"),
        ({"tags": {HOST_TAG: "nas:1"}}, "nas", "meshcron.host=nas:1"),
        ({"tags": {HOST_TAG: "nas"}, "container": "db"}, "container db on nas", "meshcron.host=nas"),
        ({"container": "db"}, "container db", "where container db runs"),
        ({"parent_jobs": ("dump",), "on_parent": True}, "where dump ran", "where dump ran"),
    ],
)
def test_ls_and_the_web_ui_name_the_machines_alike(terminal, cli, agent, fields, words, piped):
    agent.jobs["a"] = make_job("a", **fields)
    assert where.wanted(Job(name="a", schedule="@daily", **fields)) == words
    assert terminal("ls", columns=200).endswith(f"  {words}\n")
    assert cli("ls").stdout.endswith(f"  {piped}\n")


def test_add_suggests_a_single_machine_only_for_a_job_without_tags(terminal):
    assert "Runs on all machines (use --one" in terminal("add", "a", "@hourly", "--all", "--", "true")
    assert "Runs on machines with role=db, next" in terminal(*"add b @hourly --all --tag role=db -- true".split())


@pytest.mark.parametrize("columns", [80, 100])
def test_ls_keeps_the_machines_column_on_a_narrow_terminal(terminal, agent, columns):
    """A long name, schedule, zone and state leave no room for all columns, but the MACHINES column is never hidden."""
    fields = {"schedule": "30 2 * * MON-FRI", "timezone": "America/Argentina/Cordoba", "skip_reason": "paused by anna"}
    name, long_ago = "backup-of-the-family-photos", "2020-01-31T12:00:00Z"
    agent.jobs[name] = make_job(name, tags={HOST_TAG: "server"}, last_success=long_ago, **fields)
    header, row, *rest = terminal("ls", columns=columns).splitlines()
    assert (header.split()[-1], row.split()[0], row.split()[-1]) == ("MACHINES", name, "server")
    assert max(map(len, (header, row, *rest))) <= columns


def test_a_terminal_shows_the_machine_name_instead_of_the_host_tag(terminal, cli, agent):
    tag, agent.members = f"{HOST_TAG}=nas", [make_member("nas", facts={HOST_TAG: "nas"})]
    nothing = {"paused": False, "tags": [], "jobs": []}
    paused = nothing | {"tags": [{"tag": tag, "until": None}]}
    agent.will_respond("GET", "/v1/pause", *[Reply(200, paused)] * 4)
    agent.will_respond("POST", "/v1/pause", Reply(200, paused))
    agent.will_respond("POST", "/v1/unpause", Reply(200, nothing))
    agent.executions.append(make_execution("a", "1", status="skipped", reason=f"{tag} is paused by anna"))
    for command, expected in {
        "add a @hourly --on nas -- true": "Runs on nas,",
        "set a --retries 1": "Runs on nas,",
        "show a": "where nas",
        "pause --on nas": "Paused nas.",
        "status": "paused on nas",
        "history": "nas is paused by anna",
        "resume --on nas": "Resumed nas.",
    }.items():
        shown = " ".join(terminal(*command.split()).split())
        assert (expected in shown, HOST_TAG in shown) == (True, False), shown
    assert all(tag in cli(*command.split()).stdout for command in ("ls", "show a", "history", "status"))


@pytest.mark.parametrize("command", ["add", "set"])
def test_the_help_of_a_command_with_many_options_fits_on_one_screen(terminal, cli, command):
    lines = terminal(command, "--help").splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= COLUMNS
    assert ("Examples:" in lines, lines[-1]) == (True, f"For all options: meshcron {command} --help-all")
    piped = cli(command, "--help").stdout
    assert "--on-lost" in piped
    assert terminal(command, "--help-all") == piped


def test_a_wide_list_has_the_commands_only_on_a_terminal(terminal, cli, agent):
    agent.jobs = {
        "a": make_job("a", command="df -h"),
        "b": make_job("b", command="#!/bin/sh\ndate\n"),
        "c": make_job("c", command="", executor="http", executor_config={"url": "http://localhost/"}),
    }
    commands = [line.rpartition("  ")[2] for line in terminal("ls", "--wide").splitlines()]
    assert commands == ["COMMAND", "df -h", "#!/bin/sh ...", "GET http://localhost/"]
    assert "COMMAND" not in terminal("ls") + cli("ls", "--wide").stdout


def shown_fields(text):
    return dict(line.split(maxsplit=1) for line in text.splitlines())


def test_show_omits_default_settings_only_on_a_terminal(terminal, cli, agent):
    defaults = {"start_deadline": "1h0m0s", "success_exit_codes": [0], "history": {"runs": 100, "days": 30}}
    changed = {"start_deadline": "2h0m0s", "success_exit_codes": [0, 1], "history": {"runs": 5, "days": 30}}
    agent.jobs = {"a": make_job("a", shell=True, **defaults), "b": make_job("b", shell=False, **changed)}
    always, settings = {"name", "where", "schedule", "command", "runs"}, {"shell", *defaults}
    assert shown_fields(terminal("show", "a")).keys() == always
    assert shown_fields(terminal("show", "b")).keys() == always | settings
    assert shown_fields(cli("show", "a").stdout).keys() > always | settings


def test_show_has_the_error_of_the_last_run_only_on_a_terminal(terminal, cli, agent):
    """A backfill does not count, and neither does an attempt on a machine whose retry has succeeded."""
    agent.jobs["a"] = make_job("a", last_run={"status": "failed", "agents": ["one"], "others": 1})
    agent.executions = [
        make_execution("a", "3-one", status="failed", backfill=True, output="error: no such day\n"),
        make_execution("a", "2-two", status="failed", node_name="two", output="error: try again\n"),
        make_execution("a", "2-one", status="failed", output="copying\nerror: disk full\n"),
    ]
    assert shown_fields(terminal("show", "a"))["error"] == "error: disk full"
    assert "error" not in cli("show", "a").stdout
    agent.jobs["a"]["last_run"]["status"] = "success"
    assert "error" not in terminal("show", "a")
