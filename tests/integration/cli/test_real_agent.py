"""The CLI as a user runs it: each command in its own process, against a real agent on 127.0.0.1."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests import internal_errors
from tests.integration.agent.real_agent import START_SECONDS, reserved_ports

ROOT = Path(__file__).parents[3]

Cli = Callable[..., subprocess.CompletedProcess[str]]


def environment(directory: Path) -> dict[str, str]:
    """Returns the environment for a command, without inherited MESHCRON_ variables, which could point to
    another agent."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("MESHCRON_")}
    return clean | {"MESHCRON_DATA_DIR": str(directory), "PYTHONPATH": str(ROOT)}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("agent")


@pytest.fixture(scope="module")
def cli(directory: Path) -> Cli:
    """Runs a command, such as `cli("ls")`, in its own process. The command finds the agent through the
    data directory."""

    def run(*args: str, seconds: float = START_SECONDS, **env: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "meshcron", *args],
            env=environment(directory) | env,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )

    return run


@pytest.fixture(scope="module", autouse=True)
def agent(directory: Path, cli: Cli) -> Iterator[subprocess.Popen[bytes]]:
    """The agent that all tests of this module share. It must exit with code 0 on SIGTERM."""
    flags = ["--name", "one", "--bind", "127.0.0.1", "--no-mdns"]
    log = internal_errors.watch(directory.with_suffix(".log"))
    with log.open("wb") as stream:
        process = subprocess.Popen(
            [sys.executable, "-m", "meshcron", "up", *flags, *reserved_ports()],
            env=environment(directory), stdout=stream, stderr=subprocess.STDOUT,
        )  # fmt: skip
    try:
        wait_until_ready(process, directory, cli, log)
        yield process
        process.send_signal(signal.SIGTERM)
        assert process.wait(START_SECONDS) == 0
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()


def wait_until_ready(process: subprocess.Popen[bytes], directory: Path, cli: Cli, log: Path) -> None:
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        assert process.poll() is None, log.read_text()
        if (directory / "agent.json").exists():
            page = cli("status", "--json")
            if page.returncode == 0 and json.loads(page.stdout)["ready"]:
                return
        time.sleep(0.1)
    raise AssertionError(f"the agent was not ready within {START_SECONDS} s: {log.read_text()}")


def wait_for(condition: Callable[[], Any]) -> Any:
    """Polls the condition, and returns its first truthy result."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        if found := condition():
            return found
        time.sleep(0.05)
    raise AssertionError("it did not come to that in time")


def data(result: subprocess.CompletedProcess[str]) -> Any:
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def add(cli: Cli, name: str, *options: str, command: str, schedule: str = "@manually") -> None:
    result = cli("add", name, schedule, *options, "--", command)
    assert result.returncode == 0, result.stderr


def test_a_first_job_can_be_added_inspected_disabled_and_removed(cli: Cli) -> None:
    """A user adds a job to an empty cluster. The job runs on schedule, and its output and history are shown."""
    assert cli("ls").stderr.startswith("No jobs yet. Try: meshcron add")
    added = cli("add", "hello", "@every 1s", "--", "echo", "hello", "world")
    assert added.returncode == 0, added.stderr
    assert 'Added job "hello": every' in added.stdout
    assert "hello" in cli("ls").stdout
    wait_for(lambda: data(cli("show", "hello", "--json"))["success_count"])
    assert cli("output", "hello", "--follow").stdout == "hello world\n"  # the latest run may still be running
    assert data(cli("history", "hello", "--json"))[0]["node_name"] == "one"
    assert len(data(cli("next", "hello", "-n", "3", "--json"))) == 3
    assert cli("disable", "hello").stdout.startswith('Disabled job "hello"')
    assert cli("rm", "hello").returncode == 0
    assert cli("show", "hello").returncode == 3


@pytest.mark.parametrize(
    ("name", "options", "command", "code"),
    [
        ("ok", [], "true", 0),
        ("seven", [], "exit 7", 7),
        ("once", ["--ephemeral"], "true", 0),
        ("stays", ["--ephemeral"], "exit 3", 3),
        ("allowed", ["--success-code", "3"], "exit 3", 0),
        ("slow", ["--timeout", "1s"], "sleep 30", 124),
        ("crash", [], "kill -SEGV $$", 139),
        ("retried", ["--retries", "1"], 'test "$MESHCRON_ATTEMPT" = 2', 0),
        ("exhausted", ["--retries", "1"], "exit 4", 4),
        ("unstartable", ["--retries", "1", "--cwd", "/nonexistent"], "true", 1),
        ("nowhere", ["--tag", "role=nobody"], "true", 1),
    ],
)
def test_the_run_command_with_the_wait_option_exits_with_a_code_for_the_result_of_the_job(
    cli: Cli, name: str, options: list[str], command: str, code: int
) -> None:
    """`run --wait` exits with the expected code, and without a traceback, for each way in which a job can end."""
    add(cli, name, *options, command=command)
    ended = cli("run", name, "--wait")
    assert ended.returncode == code, ended.stderr
    assert "Traceback" not in ended.stderr


def test_run_wait_waits_for_the_retry_of_an_attempt_that_never_started(cli: Cli) -> None:
    """An attempt that could not start has no end time. `run --wait` still waits for the second attempt, and
    prints it."""
    add(cli, "unready", "--retries", "1", "--retry-delay", "1s", "--cwd", "/nonexistent", command="true")
    ended = cli("run", "unready", "--wait", "--json")
    assert [each["attempt"] for each in data(cli("history", "unready", "--json"))] == [2, 1]
    assert [each["attempt"] for each in json.loads(ended.stdout)] == [2]


def test_the_run_command_does_not_wait_for_a_retry_of_a_disabled_job(cli: Cli) -> None:
    """A manual run of a disabled job fails. Such jobs are not retried, so `run --wait` exits after this attempt."""
    add(cli, "asleep", "--retries", "1", "--retry-delay", "1h", "--disabled", command="exit 5")
    assert cli("run", "asleep", "--wait").returncode == 5


def test_the_run_command_with_the_wait_option_prints_output_while_the_job_runs(cli: Cli, directory: Path) -> None:
    """The job prints a line, and then blocks until the test has read that line from `run --wait`."""
    add(cli, "stream", command='echo "$GREETING"; while ! test -e "$GO"; do sleep 0.05; done; echo done')
    go = directory / "go"
    command = [sys.executable, "-m", "meshcron", "run", "stream", "--wait", "--env", "GREETING=hi", "--env", f"GO={go}"]
    with subprocess.Popen(command, env=environment(directory), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "hi\n"
        go.touch()
        assert process.stdout.readline() == "done\n"
        assert process.wait(START_SECONDS) == 0


def test_the_output_command_with_the_follow_option_exits_when_the_execution_ends(cli: Cli) -> None:
    """`output --follow` prints the output of a running execution, and exits when the execution ends."""
    add(cli, "follow", command="echo a; sleep 0.5; echo b")
    assert cli("run", "follow").returncode == 0
    wait_for(lambda: any(execution["status"] != "armed" for execution in data(cli("history", "follow", "--json"))))
    followed = cli("output", "follow", "--follow")
    assert (followed.stdout, followed.stderr) == ("a\nb\n", "")


def test_kill_stops_a_running_execution(cli: Cli) -> None:
    """After `meshcron kill`, the history shows the execution as `killed`. A second `kill` finds nothing to stop, and
    exits with code 3."""
    add(cli, "long", command="sleep 60")
    assert cli("run", "long").returncode == 0
    wait_for(lambda: [each for each in data(cli("history", "long", "--json")) if each["status"] == "running"])
    assert cli("kill", "long").returncode == 0
    wait_for(lambda: data(cli("history", "long", "--json"))[0]["status"] == "killed")
    assert cli("kill", "long").returncode == 3
    ended = cli("kill", "long", data(cli("history", "long", "--json"))[0]["id"])
    assert (ended.returncode, " has ended; " in ended.stderr) == (3, True), ended


def test_kill_ends_a_run_between_two_attempts(cli: Cli) -> None:
    """If a run is waiting for its retry, `kill` cancels the retry, which is recorded as skipped."""
    add(cli, "twice", "--retries", "1", "--retry-delay", "1h", command="false")
    assert cli("run", "twice").returncode == 0
    wait_for(lambda: [each for each in data(cli("history", "twice", "--json")) if each["status"] == "failed"])
    killed = cli("kill", "twice")
    assert (killed.returncode, killed.stdout.startswith("Canceled waiting run ")) == (0, True), killed
    assert [each["status"] for each in data(cli("history", "twice", "--json"))] == ["skipped", "failed"]
    assert cli("kill", "twice").returncode == 3


def test_kill_ends_a_run_that_waits_in_the_queue(cli: Cli) -> None:
    """One run is running and a second is queued behind it. `kill` stops the first and skips the second."""
    add(cli, "busy", "--concurrency", "queue", command="sleep 60")
    assert cli("run", "busy").returncode == cli("run", "busy").returncode == 0
    assert len(data(cli("kill", "busy", "--json"))) == 2
    wait_for(lambda: {each["status"] for each in data(cli("history", "busy", "--json"))} == {"killed", "skipped"})
    assert cli("kill", "busy").returncode == 3


def test_add_overwrites_an_existing_job_only_with_replace(cli: Cli) -> None:
    """Adding a job with an existing name needs `--replace`. A replacement with an invalid schedule changes nothing."""
    add(cli, "once", command="true")
    again = cli("add", "once", "@daily", "--", "false")
    assert again.returncode == 2
    assert "--replace" in again.stderr
    assert cli("add", "once", "61 * * * *", "--replace", "--", "false").returncode == 2
    assert data(cli("show", "once", "--json"))["command"] == "true"
    assert cli("add", "once", "@daily", "--replace", "--", "false").returncode == 0
    assert data(cli("show", "once", "--json"))["command"] == "false"


def test_the_agent_stores_the_options_of_add(cli: Cli) -> None:
    """Each option given to `add` appears with the expected value in `show --json`."""
    add(
        cli, "full", "--tag", "role=web:2", "--tz", "Europe/Berlin", "--concurrency", "forbid", "--timeout", "10m",
        "--retries", "2", "--retry-delay", "5s", "--retry-backoff", "1.5", "--retry-on", "other", "--user", "nobody",
        "--env", "A=1", "--cwd", "/tmp", "--catch-up", "all", "--start-deadline", "2h", "--on-lost", "rerun",
        "--owner", "Ann", "--owner-email", "ann@example.org", "--display-name", "Full", "--meta", "team=ops",
        "--when", "always", "--success-code", "3", "--nice", "5", "--starts-at", "2030-01-01T00:00:00Z",
        "--expires-at", "2031-01-01T00:00:00Z", "--ephemeral", "--disabled", "--no-shell",
        command="true", schedule="0 3 * * *",
    )  # fmt: skip
    job = data(cli("show", "full", "--json"))
    expected = {
        "tags": {"role": "web:2"}, "timezone": "Europe/Berlin", "concurrency": "forbid", "timeout": "10m0s",
        "retries": 2, "retry_delay": "5s", "retry_backoff": 1.5, "retry_on": "other", "run_as_user": "nobody",
        "env": {"A": "1"}, "cwd": "/tmp", "catch_up": "all", "start_deadline": "2h0m0s", "on_lost": "rerun",
        "owner": "Ann", "owner_email": "ann@example.org", "displayname": "Full", "metadata": {"team": "ops"},
        "when": "always", "success_exit_codes": [3], "nice": 5, "starts_at": "2030-01-01T00:00:00Z",
        "expires_at": "2031-01-01T00:00:00Z", "ephemeral": True, "disabled": True, "shell": False,
    }  # fmt: skip
    assert {key: job[key] for key in expected} == expected
    assert cli("show", "full").returncode == 0


def test_a_viewer_token_can_list_jobs_but_not_remove_them(cli: Cli) -> None:
    """A viewer token has read-only access, and a removed token is refused."""
    add(cli, "guarded", command="true")
    secret = cli("token", "add", "looker").stdout.strip()
    assert cli("ls", MESHCRON_TOKEN=secret).returncode == 0
    assert cli("rm", "guarded", MESHCRON_TOKEN=secret).returncode == 5
    assert cli("token", "rm", "looker").returncode == 0
    assert cli("ls", MESHCRON_TOKEN=secret).returncode == 5
    assert cli("show", "guarded").returncode == 0


def test_the_status_members_and_key_commands_agree_about_the_cluster(cli: Cli, directory: Path) -> None:
    """`status`, `members` and `key show` agree on the agent name and the key fingerprint."""
    page = data(cli("status", "--json"))
    assert page["agent"]["name"] == "one"
    assert [member["Name"] for member in data(cli("members", "--json"))] == ["one"]
    assert data(cli("key", "show", "--json"))["fingerprint"] == page["mesh"]["fingerprint"]
    host = json.loads((directory / "agent.json").read_text())["url"].split("/")[2].split(":")[0]
    assert cli("token", "netrc").stdout.startswith(f"machine {host} login ")
    for command in (["status"], ["members"], ["history"], ["ls"], ["token", "list"]):
        assert cli(*command).returncode == 0


def test_a_job_added_with_the_one_option_finds_a_machine(cli: Cli) -> None:
    """`add --one` means any one machine, and is stored as a tag selector. The agent must really have that tag, or the
    job would never run."""
    add(cli, "single", "--one", command="true")
    assert cli("run", "single", "--wait").returncode == 0


def test_the_apply_command_recreates_exported_jobs_unchanged(cli: Cli, tmp_path: Path) -> None:
    """Three jobs are exported and removed. Applying the exported file brings them back, and applying it again changes
    nothing."""
    more = ("--env", "B=x, y", "--tz", "Europe/Berlin", "--timeout", "5m", "--disabled", "--tag", "role=web:1")
    add(cli, "saved-c", *more, command="echo '$A \\ ü'", schedule="0 3 * * *")
    add(cli, "saved-b", "--parent", "saved-c", "--when", "always", command="true")
    add(cli, "saved-a", "--parent", "saved-b", command="true")
    # The jobs form a chain in which each child sorts before its parent. The steps are those of docs/jobs-as-files.md.
    names = ("saved-a", "saved-b", "saved-c")
    listed, saved = cli("ls", "saved-", "--json").stdout, cli("export", *names).stdout
    (tmp_path / "jobs.yaml").write_text(saved, encoding="utf-8")
    assert cli("rm", *names).returncode == 0
    assert cli("ls", "saved-", "--json").stdout == "[]\n"
    for _ in range(2):
        assert cli("apply", "-f", str(tmp_path / "jobs.yaml")).returncode == 0
        assert cli("ls", "saved-", "--json").stdout == listed
        assert cli("export", *names).stdout == saved
    assert cli("rm", *names).returncode == 0


def test_a_command_without_a_running_agent_explains_how_to_start_one(cli: Cli, tmp_path: Path) -> None:
    """If the agent of the data directory is not running, the command exits with code 4 and a one-line error."""
    (tmp_path / "agent.json").write_text('{"url": "http://127.0.0.1:1", "pid": 1}')
    result = cli("ls", MESHCRON_DATA_DIR=str(tmp_path))
    assert result.returncode == 4
    remedy = 'start one with "systemctl start meshcron" (without the service: "meshcron up")'
    assert result.stderr == f"meshcron: cannot connect to an agent at http://127.0.0.1:1; {remedy}\n"


def test_a_second_agent_on_the_same_data_directory_is_refused(cli: Cli) -> None:
    """Two agents must never share a data directory. The second exits with code 1 and an error message, without a
    traceback."""
    result = cli("up", "--no-mdns", "--http", "127.0.0.1:0", "--gate-port", "0", "--mesh-port", "0", "--pub-port", "0")
    assert result.returncode == 1
    assert result.stderr.strip().splitlines()[-1].startswith("meshcron: ")
    assert "Traceback" not in result.stderr
