"""history, output, kill."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshcron.cli.base.times import iso
from meshcron.cli.runs.executions import OPEN, PAGE_SIZE, STATUSES, kill_lines
from meshcron.domain.model import Status
from meshcron.service.schema.execution_json import WAITING
from tests.unit.cli.conftest import make_job

NEVER = "0001-01-01T00:00:00Z"
SENT = "Sent SIGTERM to {} of job hello. SIGKILL follows in 10 s if it is still running.\n"


def execution(ident: str, **more: Any) -> dict[str, Any]:
    return {
        "id": ident,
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
    agent.jobs["hello"] = {"name": "hello", "status": ""}


def rows(output: str) -> list[list[str]]:
    """The cells of a table, split where two blanks or more stand."""
    return [[cell for cell in line.replace("  ", "\0").split("\0") if cell] for line in output.splitlines()]


def test_history_of_nothing(cli: Any) -> None:
    """Nothing has run: stdout is empty, the person is told how to begin."""
    result = cli("history")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "", "No runs yet. Try: meshcron run NAME\n")
    assert cli("history", "hello").stderr == "No runs yet. Try: meshcron run hello\n"
    assert json.loads(cli("history", "--json").stdout) == []


@pytest.mark.parametrize("filters", [["--agent", "nobody"], ["--status", "lost"], ["--since", "2h"]])
def test_history_of_nothing_that_matches(cli: Any, filters: list[str]) -> None:
    """Something may have run all the same: it is not called nothing."""
    assert cli("history", *filters).stderr == "No runs match these filters. Try: meshcron history\n"
    assert cli("history", "hello", *filters).stderr == "No runs match these filters. Try: meshcron history hello\n"


@pytest.mark.parametrize("since", ["5", "soon", ""])
def test_history_since_no_time(cli: Any, since: str) -> None:
    """Code 2, with an example of each that would do."""
    result = cli("history", "--since", since)
    said = f'meshcron: --since: "{since}" is not a time. Try: 2h, yesterday, 2030-01-31 or "2030-01-31 20:00"\n'
    assert (result.exit_code, result.stderr) == (2, said)


def test_history_shows_how_each_ended(cli: Any, agent: Any) -> None:
    """One line an execution; what never started shows when it was due and why it did not."""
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


def test_history_of_what_runs(cli: Any, agent: Any, now_us: int) -> None:
    """A backup has run for three hours, and has no duration yet."""
    began = iso(now_us - 3 * 3600 * 1_000_000)
    agent.executions = [execution("4-one", status="running", started_at=began, exit_code=None, duration_ms=0)]
    assert rows(cli("history").stdout)[1][3:5] == ["running", "-"]
    assert rows(cli("history").stdout)[1][5].strip() == "3h"


def test_history_asks_for_what_was_wanted(cli: Any, agent: Any) -> None:
    """Filters and length are the agent's to apply: it may hold millions."""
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


def test_history_of_several_states(cli: Any, agent: Any) -> None:
    """Failed and timed out together, newest first, as many as were asked for; `--problems` is all that went wrong."""
    agent.executions = [
        execution(f"{minute}-one", status=status, scheduled_at=f"2026-01-31T12:0{minute}:00Z")
        for minute, status in enumerate(["failed", "success", "timeout", "killed", "failed", "skipped", "running"])
    ]
    both = cli("history", "--status", "failed", "--status", "timeout", "--json").stdout
    assert [each["id"] for each in json.loads(both)] == ["4-one", "2-one", "0-one"]
    newest = cli("history", "--problems", "-n", "4", "--json").stdout
    assert [each["id"] for each in json.loads(newest)] == ["5-one", "4-one", "3-one", "2-one"]


def test_output_is_the_jobs_own_bytes(cli: Any, agent: Any) -> None:
    """Of the last execution that had any, unchanged, also where it is no text."""
    none_yet = [execution(f"3-{word}", status=word) for word in ("armed", "waiting", "skipped")]
    agent.executions = [*none_yet, execution("2-one"), execution("1-one")]
    agent.outputs["2-one"] = b"\xff\x00\x1b[31mred\n no newline"
    result = cli("output", "hello")
    assert result.exit_code == 0
    assert result.stdout_bytes == agent.outputs["2-one"]
    agent.outputs["1-one"] = b"older\n"
    assert cli("output", "hello", "1-one").stdout == "older\n"


@pytest.mark.parametrize("status", ["skipped", "armed", "waiting"])
@pytest.mark.parametrize("before", [PAGE_SIZE - 1, PAGE_SIZE, 2 * PAGE_SIZE + 1])
def test_output_of_what_started_long_ago(cli: Any, agent: Any, status: str, before: int) -> None:
    """It runs on while tick after tick is skipped, or every agent has its next ones armed. Where it is none of the
    job's, the search ends with the list."""
    agent.executions = [*(execution(f"{n}-one", status=status) for n in range(before)), execution("1-one")]
    agent.outputs["1-one"] = b"still at it\n"
    assert cli("output", "hello").stdout == "still at it\n"
    del agent.executions[-1]
    assert cli("output", "hello").exit_code == 3


def test_output_of_what_was_asked_for_and_waits(cli: Any, agent: Any) -> None:
    """Right after `run`, with no free slot: the output is an earlier one's, which is said. The next tick that a
    schedule has armed is no news."""
    ticks = [execution("5-one", status="armed"), execution("4-one", status="skipped", trigger="manual")]
    agent.executions = [*ticks, execution("1-one")]
    agent.outputs["1-one"] = b"older\n"
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("older\n", "")
    agent.executions[1:1] = [execution(f"{n}-one", status="waiting", trigger="manual") for n in (3, 2)]
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("older\n", "3-one has not started yet; showing 1-one\n")


def test_output_follow_asks_to_follow(cli: Any, agent: Any) -> None:
    """--follow is one long answer of the agent's."""
    agent.executions = [execution("2-one", status="running")]
    agent.outputs["2-one"] = b"so far\n"
    assert cli("output", "hello", "--follow").stdout == "so far\n"
    assert agent.requests[-1].query == {"offset": ["0"], "follow": ["true"]}


def test_output_as_json(cli: Any, agent: Any) -> None:
    """The execution as the API shows it, its output in it; with --follow once nothing more will come."""
    agent.executions = [execution("2-one", output="a\n")]
    agent.outputs["2-one"] = b"a\n"
    assert json.loads(cli("output", "hello", "--json").stdout) == agent.executions[0]
    assert agent.requests[-1].path == "/v1/executions/hello/2-one"
    assert json.loads(cli("output", "hello", "--json", "--follow").stdout) == agent.executions[0]
    assert agent.requests[-2].query == {"offset": ["0"], "follow": ["true"]}


def test_output_as_json_waits_for_the_record(cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """With --follow: the output is at its end, and that the execution is, too, is committed a little later. Without, it
    is shown as it is."""
    monkeypatch.setattr("meshcron.cli.runs.output.RETRY_SECONDS", 0)
    running, over = execution("2-one", status="running"), execution("2-one")
    agent.executions = [running]
    shown = [type("Reply", (), {"status": 200, "value": each, "headers": {}})() for each in (running, running, over)]
    agent.will_answer("GET", "/v1/executions/hello/2-one", *shown)
    assert json.loads(cli("output", "hello", "--json").stdout) == running
    assert json.loads(cli("output", "hello", "--json", "--follow").stdout) == over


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
def test_a_job_whose_runs_were_pruned_has_run(cli, agent, command, code, start, state, known):
    agent.jobs["hello"] = make_job("hello", **state)
    result = cli(command, "hello", "--utc")
    message = f"{start}: its last run ({known}) was pruned from the history. Try: meshcron run hello\n"
    assert (result.exit_code, result.stderr) == (code, message)


def test_output_of_a_job_that_never_ran(cli: Any, agent: Any) -> None:
    """There is nothing to print: code 3 and what to do."""
    agent.executions = [execution("3-none", status="skipped")]
    result = cli("output", "hello")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: "hello" has not run yet. Try: meshcron run hello\n'


def test_an_unknown_execution(cli: Any) -> None:
    """A wrong ID is not a wrong job."""
    result = cli("output", "hello", "9-x")
    assert result.exit_code == 3
    assert result.stderr == "meshcron: no execution named '9-x'; \"meshcron history\" lists the runs\n"


def test_kill_ends_what_is_open(cli: Any, agent: Any) -> None:
    """Without an ID all that is open of the job is killed, and nothing else."""
    agent.executions = [
        execution("4-one", status="running"),
        execution("4-two", status="armed", node_name="two"),
        execution("4-six", status="waiting", node_name="six", run_id="run-2"),
        execution("3-one"),
    ]
    result = cli("kill", "hello")
    assert (result.exit_code, result.stdout) == (0, "".join(map(SENT.format, ("4-one", "4-two", "4-six"))))
    assert [each["status"] for each in agent.executions] == ["killed", "killed", "killed", "success"]


def test_kill_ends_what_waits(cli: Any, agent: Any) -> None:
    """Between two attempts nothing runs, and a run in the queue has nothing yet: both are killed, and before what runs,
    in whose place they would start."""
    agent.waiting = ["run-8", "run-9"]
    agent.executions = [execution("4-one", status="running")]
    result = cli("kill", "hello", "--json")
    assert json.loads(result.stdout) == [
        {"run_id": "run-8", "executions": []},
        {"run_id": "run-9", "executions": []},
        {"run_id": "run-1", "executions": ["4-one"]},
    ]
    agent.waiting = ["run-9"]
    result = cli("kill", "hello")
    assert (result.exit_code, result.stdout) == (0, "Canceled waiting run run-9.\n")


def test_kill_of_what_ends_meanwhile(cli: Any, agent: Any) -> None:
    """One of two runs is over before it can be killed: the other one is, and that is enough."""
    agent.waiting = ["run-9"]
    agent.executions = [execution("4-one", status="running")]
    gone = {"error": {"code": "unknown_execution", "message": "no execution named 'run-9'"}}
    agent.will_answer("POST", "/v1/runs/run-9/kill", type("R", (), {"status": 404, "value": gone, "headers": {}})())
    result = cli("kill", "hello")
    assert (result.exit_code, result.stdout) == (0, SENT.format("4-one"))


def test_kill_one(cli: Any, agent: Any) -> None:
    """With an ID only that one."""
    agent.executions = [execution("4-one", status="running"), execution("4-two", status="running")]
    assert cli("kill", "hello", "4-two").stdout == SENT.format("4-two")
    assert [each["status"] for each in agent.executions] == ["running", "killed"]


def test_kill_one_that_has_ended(cli: Any, agent: Any) -> None:
    """It is not killed any more: its retry is given up; where none waits, code 3 as with nothing running."""
    agent.executions = [execution("4-one", status="failed")]
    agent.waiting = ["run-1"]
    result = cli("kill", "hello", "4-one")
    assert (result.exit_code, result.stdout) == (0, "4-one has already finished. Canceled its retry.\n")
    agent.waiting = []
    result = cli("kill", "hello", "4-one")
    said = "meshcron: the execution '4-one' has ended; \"meshcron history hello\" shows the result\n"
    assert (result.exit_code, result.stdout, result.stderr) == (3, "", said)


def test_kill_with_nothing_running(cli: Any, agent: Any) -> None:
    """Nothing to kill is said, with code 3."""
    agent.executions = [execution("3-one")]
    result = cli("kill", "hello")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: "hello" is not running; "meshcron history hello" lists past runs\n'


def test_the_states_are_the_models() -> None:
    """The words are repeated for a fast start; here they are held to the one place that defines them."""
    assert set(STATUSES) == {*Status, WAITING}
    assert set(OPEN) == {status for status in Status if not status.final} | {WAITING}


def test_kill_by_an_id_alone(cli: Any, agent: Any) -> None:
    """The job was removed while it ran: the name finds nothing and leads to the ID, which ends it."""
    ident = "1769860800000000004-one"
    agent.executions = [execution(ident, status="running", job_name="stuck"), execution("4-two", status="running")]
    result = cli("kill", "stuck")
    assert (result.exit_code, result.stderr.partition("Try: ")[2]) == (3, f"meshcron kill {ident}\n")
    assert cli("kill", ident).stdout == SENT.format(ident).replace("hello", "stuck")
    assert [each["status"] for each in agent.executions] == ["killed", "running"]
    again = cli("kill", ident)
    assert (again.exit_code, again.stderr.partition(";")[0]) == (3, f"meshcron: no execution {ident} is running")


def test_output_of_a_run_that_failed_on_one_agent(cli: Any, agent: Any) -> None:
    """One of three backups fails at once, two succeed later: its output is the one to read, and stderr names them."""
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


def test_a_tick_that_is_skipped_before_its_time(cli: Any, agent: Any, now_us: int) -> None:
    """It is decided three seconds ahead. A history shows nothing as skipped that is still to come."""
    soon = iso(now_us + 3_000_000)
    agent.executions = [execution("4-none", status="skipped", started_at=NEVER, scheduled_at=soon)]
    assert "(now)" in cli("history").stdout
    agent.executions[0]["status"] = "armed"
    assert "(in " in cli("history").stdout


def test_output_skips_lost_records_that_never_started(cli, agent):
    lost = execution("4-none", status="lost", started_at="0001-01-01T00:00:00Z", run_id="run-4")
    agent.executions = [lost, execution("3-one", run_id="run-3")]
    agent.outputs = {"3-one": b"saved\n", "4-none": b""}
    result = cli("output", "hello")
    assert (result.stdout, result.stderr) == ("saved\n", "4-none is lost, and has no recorded start; showing 3-one\n")
    agent.executions = [lost]
    result = cli("output", "hello")
    assert (result.exit_code, result.stdout) == (3, "")
    assert "4-none is lost" in result.stderr


def test_output_of_a_run_that_was_lost_after_its_start(cli, agent):
    agent.executions = [execution("4-one", status="lost", run_id="run-4"), execution("3-one", run_id="run-3")]
    agent.outputs = {"4-one": b"copying\n", "3-one": b"saved\n"}
    assert cli("output", "hello").stdout == "copying\n"


def test_kill_claims_no_signal_to_a_machine_that_is_down() -> None:
    sent, unsent = kill_lines({"executions": ["1-web", "2-nas"], "offline": {"2-nas": "nas"}}, "backup")
    assert sent.startswith("Sent SIGTERM to 1-web of job backup.")
    assert unsent.startswith("Cannot signal 2-nas of job backup: nas is down or unreachable.")


@pytest.mark.parametrize(("command", "code"), [("history", 0), ("output", 3), ("logs", 3)])
def test_a_first_run_that_waits_is_not_requested_again(cli: Any, agent: Any, command: str, code: int) -> None:
    """A run that waits for a lock has no execution yet. Advice to run the job would run it twice."""
    agent.jobs["hello"]["wait_reason"] = "lock db is held by backup on nas"
    result = cli(command, "hello")
    assert result.exit_code == code
    assert "A run is waiting: lock db is held by backup on nas" in result.stderr
    assert "meshcron run" not in result.stderr


def test_history_has_no_duration_for_a_lost_execution(cli: Any, agent: Any) -> None:
    """Nobody knows how long it ran."""
    agent.executions = [execution("4-one", status="lost", exit_code=None, duration_ms=0)]
    assert [cell.strip() for cell in rows(cli("history").stdout)[1][3:6]] == ["lost", "-", "-"]


def test_output_of_an_id_without_its_job(cli: Any, agent: Any) -> None:
    """A job may have a name of the same form."""
    ident = "1798270585000000021-two"
    result = cli("output", ident)
    assert result.exit_code == 3
    assert f"Try: meshcron output JOB {ident}" in result.stderr
    agent.executions, agent.outputs = [execution(ident)], {ident: b"found\n"}
    assert cli("output", ident).stdout == "found\n"
    agent.executions.append(execution(ident, job_name="other"))
    assert "the jobs hello, other each have" in cli("output", ident).stderr
    agent.jobs[ident] = {"name": ident, "status": ""}
    assert "has not run yet" in cli("output", ident).stderr


@pytest.mark.parametrize("run_id", ["178-m179", "178-n179", "178-0-1798270585"])
@pytest.mark.parametrize("job", [(), ("hello",)])
def test_output_and_kill_take_the_id_of_a_run(cli: Any, agent: Any, run_id: str, job: tuple[str, ...]) -> None:
    """The web UI and webhooks show this ID. A newer run of the job is left alone."""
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
def test_the_id_of_a_run_of_another_job(cli: Any, agent: Any, command: str) -> None:
    agent.executions = [execution("open", run_id="7-m9", job_name="other", status="running")]
    result = cli(command, "hello", "7-m9")
    assert (result.exit_code, agent.executions[0]["status"]) == (3, "running")
    assert '7-m9 is not a run of "hello"' in result.stderr


def test_the_id_of_a_queued_run(cli: Any, agent: Any) -> None:
    agent.goes_on, agent.waiting = True, ["7-m9"]
    assert "7-m9 is queued, and has no output yet" in cli("output", "7-m9").stderr
    assert cli("kill", "hello", "7-m9").stdout == "Canceled waiting run 7-m9.\n"
