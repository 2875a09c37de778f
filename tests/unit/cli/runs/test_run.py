"""The command `run`: starting a job, following it until it ends, and the resulting exit code."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from meshcron.cli.base import client
from meshcron.cli.runs import follow
from meshcron.domain.exit_codes import exit_code, last_attempts

NEVER = "0001-01-01T00:00:00Z"


def execution(ident: str = "1-one", **more: Any) -> dict[str, Any]:
    return {
        "id": ident,
        "job_name": "hello",
        "run_id": "run-1",
        "started_at": "2026-01-31T11:59:00Z",
        "finished_at": "2026-01-31T12:00:00Z",
        "node_name": "one",
        "attempt": 1,
        "status": "success",
        "reason": "",
        "exit_code": 0,
        "signal": None,
        **more,
    }


def job(**more: Any) -> dict[str, Any]:
    return {"name": "hello", "status": "running", "retries": 0, "retry_delay": "0s", "retry_backoff": 1.0, **more}


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the delay between polls."""
    monkeypatch.setattr(follow, "POLL_SECONDS", 0.0)
    monkeypatch.setattr("meshcron.cli.jobs.run_start.DECISION_SECONDS", 0.0)


def script_polls(agent: Any, *changes: Callable[[], object]) -> None:
    """Apply the next change to the fake agent before each poll of the run."""
    agent.jobs["hello"] = job()
    steps = iter(changes)

    def step(_: Any) -> None:
        next(steps, lambda: None)()

    agent.on_look = step


def test_run_without_wait_returns_immediately(cli: Any, agent: Any) -> None:
    """Without `--wait`, `run` sends the job's parameters and does not wait for the result."""
    agent.jobs["hello"] = job()
    result = cli("run", "hello", "--env", "A=1", "--env", "B=x=y")
    assert result.exit_code == 0
    assert result.stdout == 'Started job "hello". Follow its output with: meshcron output hello -f\n'
    assert [each.body for each in agent.requests if each.method == "POST"] == [{"env": {"A": "1", "B": "x=y"}}]


def test_run_fails_if_the_job_is_skipped_on_all_machines(cli: Any, agent: Any) -> None:
    """If no machine has the job's tags, the exit code is 1, so that a script notices. One started execution is enough
    for success."""
    agent.jobs["hello"] = job()
    skipped = execution("1-none", status="skipped", reason="no agent matches its tags", node_name="")
    agent.executions = [skipped]
    result = cli("run", "hello")
    assert (result.exit_code, result.stdout) == (1, "")
    assert '"hello" was skipped: no agent matches its tags' in result.stderr
    assert cli("run", "hello", "--json").exit_code == 1
    agent.executions = [skipped, execution("1-one", status="running")]
    assert cli("run", "hello").exit_code == 0


def test_the_run_command_succeeds_if_the_run_is_skipped_by_its_only_if_condition(cli: Any, agent: Any) -> None:
    agent.jobs["hello"] = job()
    agent.executions = [execution(status="skipped", reason="not needed: only_if (exit code 1)", exit_code=None)]
    result = cli("run", "hello")
    assert (result.exit_code, result.stdout) == (0, '"hello" was skipped: not needed: only_if (exit code 1)\n')
    assert cli("run", "hello", "--wait").exit_code == 0


def test_run_reports_the_lock_that_the_job_waits_for(cli: Any, agent: Any) -> None:
    """With `--wait`, the notice goes to stderr, because stdout is reserved for the job's output."""
    agent.jobs["hello"] = job(wait_reason="lock db is held by backup on db1")
    result = cli("run", "hello")
    assert (result.exit_code, result.stdout) == (0, '"hello" is waiting: lock db is held by backup on db1\n')
    agent.executions = [execution()]
    result = cli("run", "hello", "--wait")
    assert (result.exit_code, result.stdout) == (0, "")
    assert '"hello" is waiting: lock db is held by backup on db1\n' in result.stderr


def test_run_json_has_the_run_id(cli: Any, agent: Any) -> None:
    """The JSON output includes the run ID, which the API returns in a response header."""
    agent.jobs["hello"] = job()
    assert json.loads(cli("run", "hello", "--json").stdout)["run_id"] == "run-1"


def test_run_with_the_wait_option_streams_the_output_and_returns_the_exit_code_of_the_job(cli: Any, agent: Any) -> None:
    """Each chunk of output is printed once, as it arrives."""
    script_polls(
        agent,
        lambda: agent.executions.append(execution(status="armed", started_at=NEVER, exit_code=None)),
        lambda: agent.executions[0].update(status="running", started_at="2026-01-31T11:59:00Z"),
        lambda: agent.outputs.update({"1-one": b"first\n"}),
        lambda: agent.outputs.update({"1-one": b"first\nsecond\n"}),
        lambda: agent.executions[0].update(status="failed", exit_code=7),
    )
    result = cli("run", "hello", "--wait")
    assert result.stdout == "first\nsecond\n"
    assert result.stderr == "one: failed, attempt 1\n"
    assert result.exit_code == 7
    offsets = [each.query["offset"] for each in agent.requests if each.path.endswith("/output")]
    assert offsets == [["0"], ["0"], ["6"], ["13"]]


@pytest.mark.parametrize("tail_of", [0, 108_894])
def test_commands_warn_once_if_only_the_end_of_an_output_is_available(cli: Any, agent: Any, tail_of: int) -> None:
    agent.tail_of = tail_of
    script_polls(agent, lambda: (agent.executions.append(execution()), agent.outputs.update({"1-one": b"end\n"})))
    for command in ("run hello --wait", "output hello", "output hello --follow"):
        result = cli(*command.split())
        assert (result.exit_code, result.stdout) == (bool(tail_of) and "--wait" not in command, "end\n")
        assert result.stderr.count("the output is incomplete: 108,890 bytes") == bool(tail_of)
        assert len(result.stderr.splitlines()) == bool(tail_of)


def test_the_marker_for_discarded_output_is_printed_once(cli: Any, agent: Any) -> None:
    """The marker is shorter than the output that it replaces, so the CLI must continue at the offset that the agent
    returns."""
    agent.not_kept = 1000
    script_polls(
        agent,
        lambda: (
            agent.executions.append(execution(status="running", exit_code=None)),
            agent.outputs.update({"1-one": b"[1000 bytes not kept]\n"}),
        ),
        lambda: agent.outputs.update({"1-one": b"[1000 bytes not kept]\ntail\n"}),
        lambda: None,
        lambda: agent.executions[0].update(status="success", exit_code=0),
    )
    assert cli("run", "hello", "--wait").stdout == "[1000 bytes not kept]\ntail\n"


def test_run_with_the_wait_option_keeps_waiting_while_the_run_is_queued(cli: Any, agent: Any) -> None:
    """A run that is queued behind another run of its job has no execution yet. `run --wait` keeps polling instead of
    reporting an error."""
    script_polls(
        agent,
        lambda: agent.__dict__.update(goes_on=True),
        lambda: None,
        lambda: (agent.__dict__.update(goes_on=False), agent.executions.append(execution())),
    )
    assert cli("run", "hello", "--wait").exit_code == 0


def test_waiting_for_an_unknown_run_is_an_error(cli: Any, agent: Any) -> None:
    """If the agent does not know the run, `run --wait` exits with code 3 instead of waiting forever."""
    agent.jobs["hello"] = job(status="")
    assert cli("run", "hello", "--wait").exit_code == 3


def test_the_removal_of_an_ephemeral_job_counts_as_success(cli: Any, agent: Any) -> None:
    """An ephemeral job and its run are deleted when the run succeeds, so `run --wait` exits with code 0."""
    script_polls(agent, lambda: agent.executions.append(execution(status="running")), agent.executions.clear)
    agent.jobs["hello"] |= {"ephemeral": True}
    agent.outcome = "success"
    result = cli("run", "hello", "--wait")
    assert (result.exit_code, result.stderr) == (
        0,
        (
            '"hello" was removed: an ephemeral job is removed after it succeeds\n'
            'Its output was deleted with it. To try a command and keep its output, use "meshcron exec"\n'
        ),
    )


def test_output_from_several_machines_is_not_mixed_within_a_line(cli: Any, agent: Any) -> None:
    """Each line is prefixed with its machine's name, and a partial line is held back until it is complete."""
    script_polls(
        agent,
        lambda: agent.executions.extend(
            [execution(status="running"), execution("1-two", node_name="two", status="running")]
        ),
        lambda: agent.outputs.update({"1-one": b"from one\nhal", "1-two": b"from two"}),
        lambda: (
            agent.outputs.update({"1-one": b"from one\nhalf\n"}),
            agent.executions[0].update(status="success"),
            agent.executions[1].update(status="failed", exit_code=3),
        ),
    )
    result = cli("run", "hello", "--wait")
    assert result.stdout == "one: from one\none: half\ntwo: from two\n"
    assert result.exit_code == 3


@pytest.mark.parametrize(
    "first",
    [
        execution(status="failed", exit_code=1),
        execution(status="failed", exit_code=None, started_at=NEVER, finished_at=NEVER),
        execution(status="lost", exit_code=None, finished_at=NEVER),
    ],
    ids=["failed", "never started", "lost"],
)
def test_a_retry_that_succeeds_is_a_success(cli: Any, agent: Any, first: dict[str, Any]) -> None:
    """The last attempt determines the exit code. `run --wait` keeps waiting as long as the agent reports that another
    attempt will follow."""
    script_polls(
        agent,
        lambda: (agent.__dict__.update(goes_on=True), agent.executions.append(first)),
        lambda: None,
        lambda: (agent.__dict__.update(goes_on=False), agent.executions.append(execution("2-one", attempt=2))),
    )
    result = cli("run", "hello", "--wait")
    assert result.exit_code == 0
    assert result.stderr == f"one: {first['status']}, attempt 1\n"


def test_wait_ends_if_the_agent_reports_no_pending_retry(cli: Any, agent: Any) -> None:
    """A disabled job is not retried, so `run --wait` ends despite the job's `retries` setting."""
    script_polls(agent, lambda: agent.executions.append(execution(status="failed", exit_code=4)))
    agent.jobs["hello"] |= {"retries": 3, "disabled": True}
    assert cli("run", "hello", "--wait").exit_code == 4


def test_run_with_wait_fails_if_the_pending_retry_is_stopped(cli: Any, agent: Any) -> None:
    """The first attempt fails, and its retry is stopped before it starts. `run --wait` reports the retry as skipped,
    and exits with the code of the attempt that ran."""
    stopped = execution("1-none", status="skipped", reason="stopped", node_name="", attempt=2, started_at=NEVER)
    script_polls(agent, lambda: agent.executions.extend([execution(status="failed", exit_code=4), stopped]))
    result = cli("run", "hello", "--wait")
    assert result.exit_code == 4
    assert "no machine: skipped (stopped), attempt 2" in result.stderr


def test_wait_with_json_prints_the_final_executions(cli: Any, agent: Any) -> None:
    """With `--json`, `run --wait` prints the executions when the run ends, and still exits with the run's code."""
    script_polls(agent, lambda: agent.executions.append(execution(status="timeout", exit_code=None, signal=15)))
    result = cli("run", "hello", "--wait", "--json")
    assert [each["id"] for each in json.loads(result.stdout)] == ["1-one"]
    assert result.exit_code == 124


def refused(status: int, code: str) -> Any:
    error = {"code": code, "message": "no leader at the moment", "field": "", "hint": ""}
    return type("R", (), {"status": status, "value": {"error": error}, "headers": {}})()


def test_run_with_the_wait_option_survives_a_temporary_loss_of_the_leader(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Failed requests are retried while the agent or the leader restarts, and no output is printed twice."""
    monkeypatch.setattr(client, "RETRY_SECONDS", 0.0)
    script_polls(
        agent,
        lambda: (agent.executions.append(execution(status="running")), agent.outputs.update({"1-one": b"first\n"})),
        lambda: agent.will_respond("GET", "/v1/executions/hello/1-one/output", *[refused(503, "no_leader")] * 2),
        lambda: agent.will_respond("GET", "/v1/runs/run-1", *[refused(503, "no_leader")] * 3),
        lambda: (agent.executions[0].update(status="success"), agent.outputs.update({"1-one": b"first\nlast\n"})),
    )
    result = cli("run", "hello", "--wait")
    assert (result.exit_code, result.stdout) == (0, "first\nlast\n")


def test_an_unreachable_machine_does_not_block_the_output_of_others(cli: Any, agent: Any) -> None:
    """While one machine's output is unavailable, the other's is still printed. The command ends when the first
    machine's execution is marked as lost."""
    both = [execution(status="running"), execution("1-two", node_name="two", status="running")]
    script_polls(
        agent,
        lambda: (agent.executions.extend(both), agent.outputs.update({"1-one": b"a\n"})),
        lambda: agent.will_respond("GET", "/v1/executions/hello/1-one/output", *[refused(503, "no_leader")] * 3),
        lambda: agent.outputs.update({"1-two": b"b\n"}),
        lambda: (
            agent.executions[0].update(status="lost", exit_code=None),
            agent.executions[1].update(status="success"),
        ),
    )
    result = cli("run", "hello", "--wait")
    assert (result.exit_code, result.stdout) == (1, "one: a\ntwo: b\n")
    message = "one: the output after byte 2 is not available; meshcron output hello 1-one may show it later\n"
    assert result.stderr == message + "one: lost, attempt 1\n"
    assert [each.path for each in agent.requests].count("/v1/runs/run-1") == 4


def test_wait_gives_up_after_a_long_outage_and_says_the_job_still_runs(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the cluster is unavailable for too long, `run --wait` exits with code 4 and shows how to follow the output
    again."""
    monkeypatch.setattr(client, "RESTART_SECONDS", 0.0)
    monkeypatch.setattr(client, "RETRY_SECONDS", 0.0)
    script_polls(agent, lambda: agent.executions.append(execution(status="running")))
    agent.will_respond("GET", "/v1/runs/run-1", *[refused(503, "no_leader")] * 1_000)
    result = cli("run", "hello", "--wait")
    assert result.exit_code == 4
    assert result.stderr.endswith('; "hello" is still running; meshcron output hello -f follows it\n')


def test_interrupting_wait_leaves_the_run_running(cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C exits with code 130, and shows how to follow or stop the run."""

    def interrupted(_: float) -> None:
        raise KeyboardInterrupt

    script_polls(agent, lambda: agent.executions.append(execution(status="running")))
    monkeypatch.setattr(time, "sleep", interrupted)
    result = cli("run", "hello", "--wait")
    assert result.exit_code == 130
    assert result.stderr == (
        'meshcron: "hello" is still running or waiting; '
        "meshcron output hello -f follows it, meshcron kill hello stops it\n"
    )


@pytest.mark.parametrize(
    ("result_fields", "code"),
    [
        ({"status": "success", "exit_code": 0}, 0),
        ({"status": "success", "exit_code": 3}, 0),
        ({"status": "failed", "exit_code": 3}, 3),
        ({"status": "failed", "exit_code": 0}, 1),
        ({"status": "failed", "exit_code": None}, 1),
        ({"status": "failed", "exit_code": None, "signal": 11}, 139),
        ({"status": "killed", "exit_code": None, "signal": 9}, 137),
        ({"status": "killed", "exit_code": None}, 1),
        ({"status": "timeout", "exit_code": None, "signal": 15}, 124),
        ({"status": "lost", "exit_code": None}, 1),
        ({"status": "skipped", "exit_code": None}, 1),
    ],
)
def test_each_execution_result_maps_to_an_exit_code(result_fields: dict[str, Any], code: int) -> None:
    assert exit_code([execution(**result_fields)]) == code


def test_the_first_failed_execution_determines_the_exit_code() -> None:
    """A run fails if it fails on any of its machines."""
    assert (
        exit_code([execution(), execution(status="failed", exit_code=4), execution(status="failed", exit_code=5)]) == 4
    )


def test_a_retry_replaces_the_earlier_attempt_in_the_result() -> None:
    """A retry replaces the failed attempt on the same machine. With `retry_on other`, it replaces an attempt on another
    machine."""
    first = [execution("1-one", status="failed"), execution("1-two", node_name="two", status="failed")]
    again = execution("2-two", node_name="two", attempt=2)
    assert [each["id"] for each in last_attempts([again, *first])] == ["1-one", "2-two"]
    elsewhere = execution("2-three", node_name="three", attempt=2)
    assert [each["id"] for each in last_attempts([*first, elsewhere])] == ["1-two", "2-three"]


@pytest.mark.parametrize(
    ("then", "message"),
    [({"reason": "waiting for nas"}, '"hello" is waiting for nas\n'), ({"status": "running", "reason": ""}, "Started")],
)
def test_the_run_command_reports_whether_a_job_has_to_wait_for_its_conditions(
    cli: Any, agent: Any, then: dict[str, str], message: str
) -> None:
    """The leader evaluates a job's conditions shortly after it responds, so `run` polls for the decision."""
    agent.executions = [execution(status="waiting", reason="waiting to start", started_at=NEVER)]
    script_polls(agent, lambda: None, lambda: agent.executions[0].update(then))
    assert cli("run", "hello").stdout.startswith(message)


def test_the_exit_code_of_a_rollout_is_that_of_the_machine_that_failed() -> None:
    skipped = execution(status="skipped", reason="not started: the run failed on two", exit_code=None)
    assert exit_code([skipped, execution(status="failed", reason="exit code 3", exit_code=3)]) == 3


def test_output_with_follow_keeps_waiting_while_the_machine_is_asleep(cli: Any, agent: Any) -> None:
    asleep = execution(status="running", reason="one is asleep", finished_at=NEVER)
    agent.executions, agent.outputs["1-one"] = [asleep], b"done\n"
    script_polls(agent, lambda: None, lambda: asleep.update(execution()))
    result = cli("output", "hello", "-f")
    assert (result.stdout, result.stderr) == ("done\n", "one: asleep; the run continues when the machine wakes up\n")
