"""The commands `history`, `output` and `kill`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshcron.cli.base.times import iso
from meshcron.cli.runs.executions import OPEN, STATUSES, kill_lines
from meshcron.cli.runs.output import PAGE_SIZE
from meshcron.domain.model import Status
from meshcron.service.schema.execution_json import WAITING
from tests.unit.cli.conftest import make_job

NEVER = "0001-01-01T00:00:00Z"
SENT = "Sent SIGTERM to {} of job hello. SIGKILL follows in 10 s if it is still running.\n"


def execution(execution_id: str, **more: Any) -> dict[str, Any]:
    return {
        "id": execution_id,
        "job_name": "hello",
        "run_id": "run-1",
        "started_at": "2026-01-31T12:00:00Z",
        "finished_at": "2026-01-31T12:00:01.5Z",
        "scheduled_at": "2026-01-31T12:00:00Z",
        "node_name": "one",
        "attempt": 1,
        "status": "success",
        "reason": "",
        "trigger": "schedule",
        "exit_code": 0,
        "signal": None,
        "duration_ms": 1500,
        "count": 1,
        **more,
    }


@pytest.fixture(autouse=True)
def a_job(agent: Any) -> None:
    agent.jobs["hello"] = make_job("hello")


def rows(output: str) -> list[list[str]]:
    """Return the cells of a table, split at runs of two or more spaces."""
    return [[cell for cell in line.replace("  ", "\0").split("\0") if cell] for line in output.splitlines()]


def test_an_empty_history_suggests_running_a_job(cli: Any) -> None:
    """If nothing has run, stdout is empty and the hint goes to stderr."""
    result = cli("history")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "", "No runs yet. Try: meshcron run NAME\n")
    assert cli("history", "hello").stderr == "No runs yet. Try: meshcron run hello\n"
    assert json.loads(cli("history", "--json").stdout) == []


@pytest.mark.parametrize("filters", [["--agent", "nobody"], ["--status", "lost"], ["--since", "2h"]])
def test_history_reports_that_no_runs_match_the_filters(cli: Any, filters: list[str]) -> None:
    """With filters, an empty result does not mean that nothing has run, so the message is different."""
    assert cli("history", *filters).stderr == "No runs match these filters. Try: meshcron history\n"
    assert cli("history", "hello", *filters).stderr == "No runs match these filters. Try: meshcron history hello\n"


@pytest.mark.parametrize("since", ["5", "soon", ""])
def test_history_refuses_an_invalid_since_value(cli: Any, since: str) -> None:
    """The command exits with code 2, and the error shows an example of each valid format."""
    result = cli("history", "--since", since)
    expected_error = (
        f'meshcron: --since: "{since}" is not a time. Try: 2h, yesterday, 2030-01-31 or "2030-01-31 20:00"\n'
    )
    assert (result.exit_code, result.stderr) == (2, expected_error)


def test_history_shows_the_result_of_each_execution(cli: Any, agent: Any) -> None:
    """Each execution has one line. An execution that never started shows when it was due and why it was skipped."""
    agent.executions = [
        execution("3-one", status="failed", exit_code=7),
        execution("2-one", status="timeout", exit_code=None, signal=15),
        execution(
            "1-none", status="skipped", started_at=NEVER, finished_at=NEVER, node_name="", exit_code=None, count=4,
            reason="overlap", duration_ms=0,
        ),
    ]  # fmt: skip
    result = cli("history", "--utc")
    titles, *lines = [[cell.strip() for cell in row] for row in rows(result.stdout)]
    assert titles == ["WHEN", "JOB", "AGENT", "STATE", "EXIT", "TOOK", "BY", "ID", "REASON"]
    assert [line[0].split(" (")[0] for line in lines] == ["2026-01-31 12:00:00Z"] * 3
    assert [line[1:] for line in lines] == [
        ["hello", "one", "failed", "7", "1.5s", "schedule", "3-one", "-"],
        ["hello", "one", "timeout", "signal 15", "1.5s", "schedule", "2-one", "-"],
        ["hello", "-", "skipped", "-", "-", "schedule", "1-none", "overlap (4 ticks)"],
    ]


def test_history_shows_the_elapsed_time_of_a_running_execution(cli: Any, agent: Any, now_us: int) -> None:
    """An execution that has been running for three hours has no stored duration yet, so `history` computes it."""
    began = iso(now_us - 3 * 3600 * 1_000_000)
    agent.executions = [execution("4-one", status="running", started_at=began, exit_code=None, duration_ms=0)]
    assert rows(cli("history").stdout)[1][3:5] == ["running", "-"]
    assert rows(cli("history").stdout)[1][5].strip() == "3h"


def test_history_sends_its_filters_and_limit_to_the_agent(cli: Any, agent: Any) -> None:
    """The agent applies the filters and the limit, because it may store millions of executions."""
    cli("history", "hello", "-n", "5", "--status", "failed", "--agent", "two", "--since", "2030-01-01T00:00:00Z")
    assert agent.requests[-1].path == "/v1/history"
    assert agent.requests[-1].query == {
        "job": ["hello"],
        "status": ["failed"],
        "agent": ["two"],
        "_start": ["0"],
        "_end": ["5"],
        "since": ["2030-01-01T00:00:00Z"],
    }


def test_history_merges_several_statuses_newest_first(cli: Any, agent: Any) -> None:
    """`--status` can be repeated, and `-n` limits the merged result. `--problems` selects all unsuccessful statuses."""
    agent.executions = [
        execution(f"{minute}-one", status=status, scheduled_at=f"2026-01-31T12:0{minute}:00Z")
        for minute, status in enumerate(["failed", "success", "timeout", "killed", "failed", "skipped", "running"])
    ]
    both = cli("history", "--status", "failed", "--status", "timeout", "--json").stdout
    assert [each["id"] for each in json.loads(both)] == ["4-one", "2-one", "0-one"]
    newest = cli("history", "--problems", "-n", "4", "--json").stdout
    assert [each["id"] for each in json.loads(newest)] == ["5-one", "4-one", "3-one", "2-one"]


def test_output_prints_the_exact_bytes_of_the_last_started_execution(cli: Any, agent: Any) -> None:
    """Binary output is printed unchanged. An execution ID selects an older execution."""
    none_yet = [execution(f"3-{status}", status=status) for status in ("armed", "waiting", "skipped")]
    agent.executions = [*none_yet, execution("2-one"), execution("1-one")]
    agent.outputs["2-one"] = b"\xff\x00\x1b[31mred\n no newline"
    result = cli("output", "hello")
    assert result.exit_code == 0
    assert result.stdout_bytes == agent.outputs["2-one"]
    agent.outputs["1-one"] = b"older\n"
    assert cli("output", "hello", "1-one").stdout == "older\n"


@pytest.mark.parametrize("status", ["skipped", "armed", "waiting"])
@pytest.mark.parametrize("before", [PAGE_SIZE - 1, PAGE_SIZE, 2 * PAGE_SIZE + 1])
def test_the_output_command_looks_past_newer_executions_that_have_not_started(
    cli: Any, agent: Any, status: str, before: int
) -> None:
    """A job's newest executions are skipped, armed or waiting. `meshcron output` reads the history page by page, until
    it finds one that has started. If there is none, it exits with code 3."""
    agent.executions = [*(execution(f"{n}-one", status=status) for n in range(before)), execution("1-one")]
    agent.outputs["1-one"] = b"still at it\n"
    assert cli("output", "hello").stdout == "still at it\n"
    del agent.executions[-1]
    assert cli("output", "hello").exit_code == 3


def test_output_notes_that_a_manual_run_has_not_started_yet(cli: Any, agent: Any) -> None:
    """A manual run waits for a free slot, so `output` prints the previous execution's output, with a note about the
    waiting run. A scheduled run that is only armed causes no such note."""
    ticks = [execution("5-one", status="armed"), execution("4-one", status="skipped", trigger="manual")]
    agent.executions = [*ticks, execution("1-one")]
    agent.outputs["1-one"] = b"older\n"
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("older\n", "")
    agent.executions[1:1] = [execution(f"{n}-one", status="waiting", trigger="manual") for n in (3, 2)]
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("older\n", "3-one has not started yet; showing 1-one\n")


def test_output_with_follow_requests_a_streaming_response(cli: Any, agent: Any) -> None:
    agent.executions = [execution("2-one", status="running")]
    agent.outputs["2-one"] = b"so far\n"
    assert cli("output", "hello", "--follow").stdout == "so far\n"
    assert agent.requests[-1].query == {"offset": ["0"], "follow": ["true"]}


def test_output_with_json_prints_the_execution(cli: Any, agent: Any) -> None:
    """The JSON is the API's execution object, including its output. With `--follow`, it is printed after the output
    ends."""
    agent.executions = [execution("2-one", output="a\n")]
    agent.outputs["2-one"] = b"a\n"
    assert json.loads(cli("output", "hello", "--json").stdout) == agent.executions[0]
    assert agent.requests[-1].path == "/v1/executions/hello/2-one"
    assert json.loads(cli("output", "hello", "--json", "--follow").stdout) == agent.executions[0]
    assert agent.requests[-2].query == {"offset": ["0"], "follow": ["true"]}


def test_output_with_json_and_follow_waits_for_the_final_record(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An execution's result is committed shortly after its output ends, so `--follow` waits for it. Without `--follow`,
    the current record is printed."""
    monkeypatch.setattr("meshcron.cli.runs.output.RETRY_SECONDS", 0)
    running, finished = execution("2-one", status="running"), execution("2-one")
    agent.executions = [running]
    shown = [
        type("Reply", (), {"status": 200, "value": each, "headers": {}})() for each in (running, running, finished)
    ]
    agent.will_respond("GET", "/v1/executions/hello/2-one", *shown)
    assert json.loads(cli("output", "hello", "--json").stdout) == running
    assert json.loads(cli("output", "hello", "--json", "--follow").stdout) == finished


@pytest.mark.parametrize(
    ("command", "code", "start"), [("output", 3, 'meshcron: "hello" has no output'), ("history", 0, "No runs")]
)
@pytest.mark.parametrize(
    ("state", "known"),
    [
        ({"status": "failed", "error_count": 1, "last_error": "2026-01-31T12:00:00Z"}, "failed, 2026-01-31 12:00:00Z"),
        ({"status": "skipped", "success_count": 1, "last_success": "2026-01-31T12:00:00Z"}, "2026-01-31 12:00:00Z"),
        ({"status": "killed"}, "killed"),
    ],
)
def test_a_job_with_pruned_history_is_not_reported_as_never_run(cli, agent, command, code, start, state, known):
    agent.jobs["hello"] = make_job("hello", **state)
    result = cli(command, "hello", "--utc")
    message = f"{start}: its last run ({known}) was pruned from the history. Try: meshcron run hello\n"
    assert (result.exit_code, result.stderr) == (code, message)


def test_output_of_a_job_that_never_ran_exits_with_code_3(cli: Any, agent: Any) -> None:
    """The error suggests running the job."""
    agent.executions = [execution("3-none", status="skipped")]
    result = cli("output", "hello")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: "hello" has not run yet. Try: meshcron run hello\n'


def test_an_unknown_execution_id_is_not_reported_as_an_unknown_job(cli: Any) -> None:
    result = cli("output", "hello", "9-x")
    assert result.exit_code == 3
    assert result.stderr == "meshcron: no execution named '9-x'; \"meshcron history\" lists the runs\n"


def test_kill_without_an_id_stops_all_open_executions_of_the_job(cli: Any, agent: Any) -> None:
    """Running, armed and waiting executions are killed, and finished ones are unchanged."""
    agent.executions = [
        execution("4-one", status="running"),
        execution("4-two", status="armed", node_name="two"),
        execution("4-six", status="waiting", node_name="six", run_id="run-2"),
        execution("3-one"),
    ]
    result = cli("kill", "hello")
    canceled = "Canceled {} of job hello, which was waiting to start.\n".format
    assert (result.exit_code, result.stdout) == (0, SENT.format("4-one") + canceled("4-two") + canceled("4-six"))
    assert [each["status"] for each in agent.executions] == ["killed", "killed", "killed", "success"]


def test_kill_with_an_id_stops_only_that_execution(cli: Any, agent: Any) -> None:
    agent.executions = [execution("4-one", status="running"), execution("4-two", status="running")]
    assert cli("kill", "hello", "4-two").stdout == SENT.format("4-two")
    assert [each["status"] for each in agent.executions] == ["running", "killed"]


def test_killing_a_finished_execution_cancels_its_retry(cli: Any, agent: Any) -> None:
    """If the finished execution has no pending retry, `kill` exits with code 3."""
    agent.executions = [execution("4-one", status="failed")]
    agent.waiting = ["run-1"]
    result = cli("kill", "hello", "4-one")
    assert (result.exit_code, result.stdout) == (0, "4-one has already finished. Canceled its retry.\n")
    agent.waiting = []
    result = cli("kill", "hello", "4-one")
    expected_error = "meshcron: the execution '4-one' has ended; \"meshcron history hello\" shows the result\n"
    assert (result.exit_code, result.stdout, result.stderr) == (3, "", expected_error)


def test_kill_exits_with_code_3_if_nothing_is_running(cli: Any, agent: Any) -> None:
    agent.executions = [execution("3-one")]
    result = cli("kill", "hello")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: "hello" is not running; "meshcron history hello" lists past runs\n'


def test_the_cli_statuses_match_the_domain_statuses() -> None:
    """The CLI has its own copy of the statuses so that it starts fast, and the copy must stay in sync."""
    assert set(STATUSES) == {*Status, WAITING}
    assert set(OPEN) == {status for status in Status if not status.final} | {WAITING}


def test_an_execution_of_a_removed_job_is_killed_by_its_id(cli: Any, agent: Any) -> None:
    """After a running job is removed, `kill NAME` fails and suggests the execution ID, which works without the job's
    name."""
    execution_id = "1769860800000000004-one"
    agent.executions = [
        execution(execution_id, status="running", job_name="stuck"),
        execution("4-two", status="running"),
    ]
    result = cli("kill", "stuck")
    assert (result.exit_code, result.stderr.partition("Try: ")[2]) == (3, f"meshcron kill {execution_id}\n")
    assert cli("kill", execution_id).stdout == SENT.format(execution_id).replace("hello", "stuck")
    assert [each["status"] for each in agent.executions] == ["killed", "running"]
    again = cli("kill", execution_id)
    assert (again.exit_code, again.stderr.partition(";")[0]) == (3, f"meshcron: no execution {execution_id} is running")


def test_output_prefers_the_machine_on_which_the_run_failed(cli: Any, agent: Any) -> None:
    """If a run failed on one of three machines, `output` prints that machine's output, and lists the others on stderr.
    A successful retry replaces the failed attempt."""
    agent.executions = [
        execution("4-two", node_name="two"),
        execution("4-one", status="failed", exit_code=1),
        execution("4-six", node_name="six"),
    ]
    agent.outputs = {"4-one": b"disk full\n", "4-two": b"done\n", "4-six": b"done\n"}
    result = cli("output", "hello")
    assert result.stdout == "disk full\n"
    assert result.stderr.startswith("Output of one (failed); other machines: two success, six success")
    agent.executions[2]["status"] = "running"
    assert cli("output", "hello", "-f").stdout == "done\n"
    agent.executions = [execution("5-one", attempt=2), execution("4-one", status="failed")]
    agent.outputs["5-one"] = b"well\n"
    assert (cli("output", "hello").stdout, cli("output", "hello").stderr) == ("well\n", "")


def test_history_shows_a_tick_that_was_skipped_in_advance_as_happening_now(cli: Any, agent: Any, now_us: int) -> None:
    """The leader may skip a tick up to three seconds before it is due. `history` shows that tick as "now", and not as a
    future time. An armed tick is still shown as upcoming."""
    soon = iso(now_us + 3_000_000)
    agent.executions = [execution("4-none", status="skipped", started_at=NEVER, scheduled_at=soon)]
    assert "(now)" in cli("history").stdout
    agent.executions[0]["status"] = "armed"
    assert "(in " in cli("history").stdout


def test_the_output_command_skips_a_lost_execution_that_has_no_recorded_start(cli, agent):
    lost = execution("4-none", status="lost", started_at="0001-01-01T00:00:00Z", run_id="run-4")
    agent.executions = [lost, execution("3-one", run_id="run-3")]
    agent.outputs = {"3-one": b"saved\n", "4-none": b""}
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("saved\n", "4-none is lost, and has no recorded start; showing 3-one\n")
    agent.executions = [lost]
    result = cli("output", "hello")
    assert (result.exit_code, result.stdout) == (3, "")
    assert "4-none is lost" in result.stderr


def test_output_shows_a_run_that_was_lost_after_it_started(cli, agent):
    agent.executions = [execution("4-one", status="lost", run_id="run-4"), execution("3-one", run_id="run-3")]
    agent.outputs = {"4-one": b"copying\n", "3-one": b"saved\n"}
    assert cli("output", "hello").stdout == "copying\n"


def test_kill_reports_that_it_cannot_signal_an_execution_on_an_offline_machine() -> None:
    sent, unsent = kill_lines({"executions": ["1-web", "2-nas"], "offline": {"2-nas": "nas"}}, "backup")
    assert sent.startswith("Sent SIGTERM to 1-web of job backup.")
    assert unsent.startswith("Cannot signal 2-nas of job backup: nas is down or unreachable.")


@pytest.mark.parametrize(("command", "code"), [("history", 0), ("output", 3), ("logs", 3)])
def test_running_the_job_is_not_suggested_while_its_first_run_is_waiting(
    cli: Any, agent: Any, command: str, code: int
) -> None:
    """A run that waits for a lock has no execution yet. Advising the user to run the job would make it run twice."""
    agent.jobs["hello"]["wait_reason"] = "lock db is held by backup on nas"
    result = cli(command, "hello")
    assert result.exit_code == code
    assert "A run is waiting: lock db is held by backup on nas" in result.stderr
    assert "meshcron run" not in result.stderr


def test_history_has_no_duration_for_a_lost_execution(cli: Any, agent: Any) -> None:
    """The end time of a lost execution is unknown."""
    agent.executions = [execution("4-one", status="lost", exit_code=None, duration_ms=0)]
    assert [cell.strip() for cell in rows(cli("history").stdout)[1][3:6]] == ["lost", "-", "-"]


def test_the_output_command_finds_an_execution_by_its_id_without_the_job_name(cli: Any, agent: Any) -> None:
    """`meshcron output ID` needs no job name. If several jobs have an execution with that ID, the error lists them."""
    execution_id = "1798270585000000021-two"
    result = cli("output", execution_id)
    assert result.exit_code == 3
    assert f"Try: meshcron output JOB {execution_id}" in result.stderr
    agent.executions, agent.outputs = [execution(execution_id)], {execution_id: b"found\n"}
    assert cli("output", execution_id).stdout == "found\n"
    agent.executions.append(execution(execution_id, job_name="other"))
    assert "the jobs hello, other each have" in cli("output", execution_id).stderr
    # A job whose name looks like an ID takes precedence.
    agent.jobs[execution_id] = make_job(execution_id)
    assert "has not run yet" in cli("output", execution_id).stderr


@pytest.mark.parametrize("run_id", ["178-m179", "178-n179", "178-0-1798270585"])
@pytest.mark.parametrize("job", [(), ("hello",)])
def test_output_and_kill_take_the_id_of_a_run(cli: Any, agent: Any, run_id: str, job: tuple[str, ...]) -> None:
    """The web UI and webhooks show run IDs, so both commands accept them. A newer run of the job is not affected."""
    agent.executions = [
        execution("newer", status="running"),
        execution("bad", run_id=run_id, status="failed"),
        execution("open", run_id=run_id, status="running", node_name="two"),
    ]
    agent.outputs = {"bad": b"no space\n"}
    assert cli("output", *job, run_id).stdout == "no space\n"
    assert cli("kill", *job, run_id).stdout == SENT.format("open")
    assert [each["status"] for each in agent.executions] == ["running", "failed", "killed"]
    again = cli("kill", *job, run_id)
    assert (again.exit_code, f"the run {run_id} has ended" in again.stderr) == (3, True)


@pytest.mark.parametrize("command", ["output", "kill"])
def test_a_run_id_of_another_job_is_refused(cli: Any, agent: Any, command: str) -> None:
    agent.executions = [execution("open", run_id="7-m9", job_name="other", status="running")]
    result = cli(command, "hello", "7-m9")
    assert (result.exit_code, agent.executions[0]["status"]) == (3, "running")
    assert '7-m9 is not a run of "hello"' in result.stderr


def test_a_queued_run_has_no_output_but_can_be_canceled_by_id(cli: Any, agent: Any) -> None:
    agent.goes_on, agent.waiting = True, ["7-m9"]
    assert "7-m9 is queued, and has no output yet" in cli("output", "7-m9").stderr
    assert cli("kill", "hello", "7-m9").stdout == "Canceled waiting run 7-m9.\n"


def test_kill_refuses_an_execution_id_that_two_jobs_share(cli: Any, agent: Any) -> None:
    """In the stored rows of early releases, jobs that were due together have executions with the same ID. `kill ID` is
    then refused, even after one of them has ended. `kill JOB ID` kills only that job's execution."""
    shared = "1798270585000000000-one"
    agent.jobs["other"] = make_job("other")
    agent.executions = [execution(shared, status="running"), execution(shared, job_name="other", status="running")]

    def states() -> list[str]:
        return [each["status"] for each in agent.executions]

    result = cli("kill", shared)
    assert (result.exit_code, states()) == (2, ["running", "running"])
    assert f"the jobs hello, other each have an execution {shared}" in result.stderr
    assert cli("kill", "other", shared).stdout.startswith(f"Sent SIGTERM to {shared} of job other.")
    assert (cli("kill", shared).exit_code, states()) == (2, ["running", "killed"])
