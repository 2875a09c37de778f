"""Commands say that a success had a warning. Piped tables keep their values."""

from __future__ import annotations

import json

import pytest

from meshcron.service.health.status import JobStatus
from meshcron.service.schema import views
from tests.unit.cli.conftest import Reply, make_execution, make_job

WORDS = "with a warning (exit code 24)"
WARNING = {"exit_code": 24, "warning_exit_code": 24}


def backup(status="ok", result="success"):
    health = views.health(JobStatus(status, ("Why.",), result, status == "failed", warning_code=24))
    return make_job("backup", status=result, skip_reason="", success_count=1, health=health)


def test_only_a_terminal_has_the_warning_in_the_state_of_a_job(cli, terminal, agent):
    agent.jobs["backup"] = backup()
    for command in (("ls",), ("ls", "--status", "success"), ("show", "backup")):
        assert f" success {WORDS}" in terminal(*command, columns=200)
        assert "warning" not in cli(*command).stdout


def test_a_failure_replaces_the_warning_of_an_earlier_success(terminal, agent):
    agent.jobs["backup"] = backup("failed", "failed")
    assert "warning" not in terminal("ls", columns=200)


def test_history_has_the_warning_on_a_terminal_and_the_usage_in_json(cli, terminal, agent):
    agent.executions = [make_execution("backup", "1-one", **WARNING, cpu_ms=2000, peak_memory_bytes=300 * 10**6)]
    assert terminal("history").splitlines()[-1] == f"  succeeded {WORDS}"
    assert cli("history").stdout.split()[-6:] == ["success", "24", "1.5s", "manual", "1-one", "-"]
    assert json.loads(cli("history", "--json").stdout) == agent.executions


def test_a_pruned_history_still_names_the_warning(cli, agent):
    agent.jobs["backup"] = backup()
    assert f"its last run (success {WORDS}) was pruned" in cli("output", "backup").stderr


def test_run_names_the_machine_with_the_warning_and_exits_with_0(cli, agent):
    agent.jobs["backup"] = backup()
    agent.executions = [
        make_execution("backup", "1-two", node_name="two"),
        make_execution("backup", "1-one", **WARNING),
    ]
    result = cli("run", "backup", "--wait")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "", f"one: succeeded {WORDS}\n")


@pytest.mark.parametrize(
    ("other", "output", "note"),
    [
        ("success", "file has vanished\n", f"Output of one (success {WORDS}); other machines: two success."),
        ("failed", "other\n", f"Output of two (failed); other machines: one success {WORDS}."),
    ],
)
def test_output_prefers_a_failure_and_then_a_warning(cli, agent, other, output, note):
    agent.jobs["backup"] = backup()
    second = make_execution("backup", "1-two", node_name="two", status=other)
    agent.executions = [second, make_execution("backup", "1-one", **WARNING)]
    agent.outputs = {"1-one": b"file has vanished\n", "1-two": b"other\n"}
    result = cli("output", "backup")
    other = note.partition("other machines: ")[2].split()[0]
    assert (result.stdout, result.stderr) == (output, f"{note} Try: meshcron output backup --on {other}\n")


def test_status_lists_successes_with_a_warning_after_the_problems(cli, agent):
    urgent = [{"name": "dump", "health": {"status": "failed", "reason": "Why."}}]
    counts = {"total": 4, "ok": 3, "others": {"failed": 1}, "needs_attention": 1, "warnings": 1, "urgent": urgent}
    warned = {"ok_with_warning": 2, "warning_exit_codes": [{"name": "backup", "warning_exit_code": 24}]}
    agent.will_respond("GET", "/v1/stats/health", Reply(200, counts | warned))
    assert cli("status").stdout.partition("\nagent ")[0].splitlines() == [
        "1 of 4 jobs needs attention (1 failed, 3 OK). 2 jobs succeeded with a warning.",
        "  failed  dump: Why.",
        f"  ok      backup: succeeded {WORDS}",
        "  and 1 more. Try: meshcron ls",
    ]
