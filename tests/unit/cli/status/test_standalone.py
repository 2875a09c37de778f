"""How the CLI's commands present standalone jobs."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from meshcron.cli.base import client
from meshcron.cli.jobs import placement
from meshcron.cli.status.standalone import LOCAL_COMMANDS
from meshcron.formats.protocol import PROTOCOL
from tests.unit.cli.conftest import Reply, make_execution, make_job, make_member, refused

pytestmark = pytest.mark.usefixtures("now_us")

SILENT = {"kind": "no_report", "machine": "nas", "text": "no report from nas", "since": "2027-01-15T02:00:00Z"}
OUTDATED = {"kind": "outdated", "machine": "nas", "text": "nas has not received it yet"}
NO_REPORT = "no report from nas since Jan 15 02:00:00Z"
WARNING = "nas is offline, and keeps running backup until it is back"
NO_LEADER = refused(503, "no_leader", "no leader at the moment")
NO_PAUSES = {"paused": False, "until": None, "by": "", "tags": [], "jobs": []}

LOCAL = {
    "name": "backup",
    "schedule": "@hourly",
    "disabled": False,
    "next": "2027-01-15T09:00:00Z",
    "next_skip_reason": "",
    "paused": None,
    "running": 0,
    "last_run": {"status": "failed", "reason": "exit code 1", "scheduled_at": "2027-01-15T07:00:00Z"},
    "unreported": 3,
}


def standalone(*notes: Any, machines: tuple[str, ...] = ("nas",), **more: Any) -> dict[str, Any]:
    state = {"machines": machines, "notes": notes}
    return make_job("backup", **{"standalone": True, "standalone_state": state, "status": "success", **more})


def cells(line: str) -> list[str]:
    return re.split(r"  +", line)


@pytest.fixture
def supported(agent: Any) -> None:
    page = {"agent": {"name": "one", "version": "1", "protocol": PROTOCOL}, "mesh": {}}
    agent.will_respond("GET", "/v1/", *[Reply(200, page)] * 3)


@pytest.mark.parametrize(
    ("job", "state"),
    [
        (standalone(), "success"),
        (standalone(SILENT), NO_REPORT),
        (standalone(SILENT, OUTDATED), f"{NO_REPORT} (+1 more)"),
        (standalone(SILENT, status="failed"), f"failed, {NO_REPORT}"),
        (standalone(OUTDATED, disabled=True), "disabled, nas has not received it yet"),
    ],
)
def test_ls_shows_that_a_standalone_job_has_not_reported_instead_of_its_earlier_success(
    cli: Any, agent: Any, job: Any, state: str
) -> None:
    agent.jobs["backup"], agent.mesh = job, {"leader": "one"}
    result = cli("ls", "--utc")
    assert (cells(result.stdout.splitlines()[1])[3], result.stderr) == (state, "")


def test_commands_that_show_a_standalone_job_warn_if_its_machine_has_not_reported(cli: Any, agent: Any) -> None:
    agent.jobs["backup"] = standalone(SILENT, OUTDATED, last_run={"status": "success", "agents": [], "others": 0})
    agent.executions, agent.outputs = [make_execution("backup", "1")], {"1": b"done\n"}
    assert cli("ls", "--status", "success").stdout == ""
    shown = [cells(line) for line in cli("show", "backup", "--utc").stdout.splitlines()]
    assert [row for row in shown if row[0] in {"status", "machines", "note"}] == [
        ["status", f"{NO_REPORT} (+1 more)"],
        ["machines", "nas"],
        ["note", "nas has not received it yet"],
    ]
    for command in ("history", "output"):
        assert (
            cli(command, "backup", "--utc").stderr == f"warning: {NO_REPORT}; its later runs appear when it reports\n"
        )


def test_the_output_command_skips_a_record_that_summarizes_several_runs(cli: Any, agent: Any) -> None:
    """Old runs of a standalone job may be merged into one record, which has no output. `meshcron output` prints the
    output of an earlier execution instead."""
    reason = "older runs, merged: 7 succeeded, 0 failed, 0 skipped"
    agent.jobs["backup"], agent.outputs = standalone(), {"1": b"done\n"}
    merged = make_execution("backup", "2", run_id="r2", reason=reason, count=7, started_at="0001-01-01T00:00:00Z")
    agent.executions = [merged, make_execution("backup", "1")]
    assert cells(cli("history", "backup").stdout.splitlines()[1])[-1] == reason
    assert cli("output", "backup").stdout == "done\n"


@pytest.mark.usefixtures("supported")
def test_add_names_the_machines_that_have_received_a_standalone_job(cli: Any, agent: Any) -> None:
    job = standalone(OUTDATED, machines=("nas", "one"), warnings=["nas is offline"])
    agent.will_respond("POST", "/v1/jobs", Reply(201, job))
    result = cli("add", "backup", "@every 10s", "--standalone", "--", "true")
    assert result.stdout.splitlines()[1:] == [
        "Runs on all machines (use --on NAME for a single machine), next -",
        "backup: one starts it by itself, even without the cluster",
    ]
    assert result.stderr.endswith("warning: nas is offline\n")


@pytest.mark.usefixtures("supported")
def test_add_refuses_to_combine_the_options_standalone_and_one(cli: Any, agent: Any) -> None:
    """With `--one`, the leader chooses a machine for each run, but a standalone job must run without a leader."""
    result = cli("add", "backup", "@daily", "--standalone", "--one", "--", "true")
    assert (result.exit_code, agent.jobs) == (2, {})
    assert result.stderr.endswith("because the leader would choose the machine for each run. Try: --on NAME\n")


@pytest.mark.usefixtures("supported")
@pytest.mark.parametrize(("typed_input", "tags"), [("this\n", {"meshcron.host": "one"}), ("all\n", {})])
def test_the_add_prompt_for_a_standalone_job_offers_the_local_machine(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch, typed_input: str, tags: Any
) -> None:
    monkeypatch.setattr(placement, "_on_a_terminal", lambda: True)
    agent.members.append(make_member("nas"))
    cli("add", "backup", "@daily", "--standalone", "--", "true", input=typed_input)
    assert agent.jobs["backup"]["tags"] == tags


@pytest.mark.parametrize("command", ["rm", "disable", "pause", "resume"])
def test_changing_a_standalone_job_succeeds_with_a_warning_if_its_holder_is_offline(
    cli: Any, agent: Any, command: str
) -> None:
    agent.jobs["backup"] = standalone(warnings=[WARNING])
    agent.will_respond("GET", "/v1/pause", Reply(200, NO_PAUSES))
    for verb in ("pause", "unpause"):
        agent.will_respond("POST", f"/v1/{verb}", Reply(200, NO_PAUSES | {"warnings": [WARNING]}))
    result = cli(command, "backup")
    assert (result.exit_code, result.stderr) == (0, f"warning: {WARNING}\n")


def test_apply_prints_the_warning_about_an_offline_machine(cli: Any, agent: Any) -> None:
    plan = {"changes": [{"name": "backup", "action": "change", "fields": {}}], "errors": []}
    agent.will_respond("POST", "/v1/apply", Reply(200, plan), Reply(200, plan | {"warnings": [WARNING]}))
    result = cli("apply", "-f", "-", input='{"jobs": [{"name": "backup", "schedule": "@daily", "command": "true"}]}')
    assert (result.exit_code, result.stderr) == (0, f"warning: {WARNING}\n")


def test_status_warns_that_a_deleted_standalone_job_may_still_run_on_an_unreachable_machine(
    cli: Any, agent: Any
) -> None:
    jobs = [{"name": name, "deleted": name == "b", "machines": ["nas"], "notes": [SILENT]} for name in "ab"]
    agent.will_respond("GET", "/v1/standalone", Reply(200, jobs))
    assert cli("status", "--utc").stderr == f"warning: a, b (deleted): {NO_REPORT}\n"


def test_removing_an_offline_machine_warns_that_its_jobs_keep_running(cli: Any, agent: Any) -> None:
    agent.members.append(make_member("nas", Status=4))
    agent.will_respond("GET", "/v1/standalone", Reply(200, [{"name": "backup", "machines": ["nas"]}]))
    agent.will_respond("DELETE", "/v1/members/nas", Reply(200, {"name": "nas"}))
    after_rotation = "If you change the cluster key before it is back, you must stop its agent"
    assert cli("members", "rm", "nas").stderr == f"warning: {WARNING} or its agent is stopped. {after_rotation}\n"


def test_status_on_a_disconnected_worker_lists_its_standalone_jobs(cli: Any, agent: Any) -> None:
    for path, reply in (("/ready", NO_LEADER), ("/v1/", NO_LEADER), ("/v1/local/jobs", Reply(200, [LOCAL]))):
        agent.will_respond("GET", path, reply, reply)
    result = cli("status", "--utc")
    assert (result.exit_code, result.stderr) == (4, "meshcron: not ready: no leader at the moment\n")
    assert [cells(line) for line in result.stdout.splitlines()] == [
        ["STANDALONE JOB", "SCHEDULE", "STATE", "LAST RUN", "NEXT", "UNREPORTED", "NOTE"],
        [
            "backup",
            "@hourly",
            "failed",
            "2027-01-15 07:00:00Z (1h ago)",
            "2027-01-15 09:00:00Z (in 1h)",
            "3",
            "exit code 1",
        ],
    ]
    state = {"ready": False, "reason": "no leader at the moment", "standalone_jobs": [LOCAL]}
    assert json.loads(cli("status", "--json").stdout) == state


@pytest.mark.parametrize(
    ("command", "request_line"),
    [
        ("ls", "GET /v1/jobs"),
        ("pause backup", "POST /v1/pause"),
        ("pause --on one", "GET /v1/members"),
        ("resume backup", "GET /v1/pause"),
    ],
)
@pytest.mark.parametrize("jobs", [[], [LOCAL]])
def test_a_no_leader_error_suggests_the_local_option_if_this_machine_has_standalone_jobs(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch, command: str, request_line: str, jobs: list[Any]
) -> None:
    monkeypatch.setattr(client, "LEADER_WAIT_SECONDS", 0.0)
    agent.will_respond(*request_line.split(), NO_LEADER)
    agent.will_respond("GET", "/v1/local/jobs", Reply(200, jobs))
    result = cli(*command.split())
    assert (result.exit_code, LOCAL_COMMANDS in result.stderr) == (4, bool(jobs))


def test_ls_without_a_leader_warns_that_results_are_missing(cli: Any, agent: Any) -> None:
    agent.jobs["backup"] = standalone()
    assert cli("ls").stderr == f"warning: there is no leader, so new results are missing. {LOCAL_COMMANDS}\n"


def test_pause_and_resume_with_the_local_option_use_only_the_local_api(cli: Any, agent: Any) -> None:
    """`pause --local` and `resume --local` must work without the cluster. They therefore send requests only to
    `/v1/local/`."""
    paused = LOCAL | {"paused": {"until": "2027-01-15T10:00:00Z", "by": ""}}
    agent.will_respond("POST", "/v1/local/pause", Reply(200, [paused, LOCAL | {"name": "other"}]), Reply(200, []))
    agent.will_respond("POST", "/v1/local/unpause", Reply(200, [LOCAL | {"next_skip_reason": "paused by anna"}]))
    assert cli("pause", "--local", "backup", "--for", "2h", "--utc").stdout == (
        'Paused "backup" on this machine until 2027-01-15 10:00:00Z (in 2h). '
        "To resume: meshcron resume --local backup\n"
    )
    assert cli("resume", "--local").stdout == (
        'Resumed "backup" on this machine, but its next run is skipped: paused by anna\n'
    )
    assert [one.body for one in agent.requests] == [{"jobs": ["backup"], "for": 7200.0}, None]
    assert [cli("pause", "--local", *more).exit_code for more in ((), ("--agent", "nas"))] == [3, 2]


def test_the_kill_command_warns_if_the_machine_of_a_standalone_job_has_not_reported(cli: Any, agent: Any) -> None:
    agent.jobs["backup"] = standalone(SILENT)
    agent.will_respond("GET", "/v1/jobs/backup/runs", Reply(200, []))
    assert "there is no report from nas" in cli("kill", "backup").stderr
