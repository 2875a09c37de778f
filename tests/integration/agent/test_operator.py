"""Operating a single agent: reloading its configuration, copying its directory, its first start, and full slots."""

from __future__ import annotations

import os
import pty
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.agent.real_agent import (
    LOOPBACK,
    READY_SECONDS,
    START_SECONDS,
    RealAgent,
    environment,
    refusal,
    wait_for,
)
from tests.terminals import drain

NEXT_STEPS = ("meshcron ui", "meshcron token netrc", "--http")
"""What only a first start on a terminal names."""


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[RealAgent]:
    """An agent with a configuration file that is not started yet. It is stopped after the test."""
    file = tmp_path / "meshcron.toml"
    file.touch()
    agent = RealAgent(tmp_path / "data", "--config", str(file))
    yield agent
    if agent.running:
        agent.stop()


def configure(agent: RealAgent, text: str) -> None:
    agent.directory.with_name("meshcron.toml").write_text(text)


def send_hup(agent: RealAgent, line: str) -> None:
    """Send SIGHUP, and assert that the agent logs exactly one line, which contains `line`."""
    before = len(agent.log)
    assert agent.process is not None
    agent.process.send_signal(signal.SIGHUP)
    wait_for(lambda: line in agent.log[before:], line)
    assert agent.log[before:].count("\n") == 1


def run(agent: RealAgent, name: str) -> dict[str, Any]:
    """Run a job to its end, and return its execution."""
    agent.call("POST", f"/v1/jobs/{name}/run?wait=15")
    return agent.executions(name)[-1]


def test_sighup_reloads_the_tags(stopped: RealAgent) -> None:
    """Reloaded tags apply to the next run. An invalid file is rejected with one log line, and the previous
    configuration stays in use."""
    agent = stopped
    configure(agent, 'tag = ["role=web"]\n')
    agent.start()
    agent.add("on-db", tags={"role": "db"})
    assert run(agent, "on-db")["status"] == "skipped"
    configure(agent, 'tag = ["role=db"]\nslots = 7\n')
    send_hup(agent, "need_a_restart=slots")
    assert agent.call("GET", "/v1/members")[0]["Tags"] == agent.call("GET", "/v1/")["tags"] == {"role": "db"}
    assert run(agent, "on-db")["status"] == "success"
    for wrong in ("tag = [", 'tag = ["role"]', "tga = []"):
        configure(agent, wrong)
        send_hup(agent, "the configuration is invalid; keeping the previous one")
    assert run(agent, "on-db")["status"] == "success"


def blocks_hup(process: subprocess.Popen[bytes]) -> bool:
    """Whether the process blocks SIGHUP, which defers the signal until the agent can handle it."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    (blocked,) = (line.split()[1] for line in status.splitlines() if line.startswith("SigBlk"))
    return bool(int(blocked, 16) & 1 << (signal.SIGHUP - 1))


def test_sighup_during_startup_is_deferred_until_the_agent_can_reload(stopped: RealAgent) -> None:
    """A script may send SIGHUP right after it starts the agent. The agent survives, and reloads its configuration
    later."""
    configure(stopped, "")
    args = ["up", "--data-dir", str(stopped.directory), *LOOPBACK, *stopped.flags]
    with stopped.directory.with_suffix(".log").open("wb") as log:
        process = stopped.process = subprocess.Popen(
            [sys.executable, "-m", "meshcron", *args], env=environment(), stdout=log, stderr=log
        )
    wait_for(lambda: blocks_hup(process), "the first moment")
    assert not stopped.directory.exists()
    process.send_signal(signal.SIGHUP)
    wait_for(lambda: not stopped.running or "the configuration was reloaded" in stopped.log, "it reads again")
    wait_for(
        lambda: not stopped.running or (stopped.directory / "agent.json").exists(), "the agent's start", START_SECONDS
    )
    assert stopped.running


@pytest.mark.slow
def test_an_adopted_copy_of_a_data_directory_gets_a_new_identity(stopped: RealAgent) -> None:
    """A copied data directory is refused without `--adopt-data-dir`. With the flag, the agent keeps the jobs and
    history under a new node ID, and later starts need no flag."""
    stopped.start()
    stopped.add("kept", "echo hello")
    assert run(stopped, "kept")["output"] == "hello\n"
    [old] = stopped.call("GET", "/v1/members")
    stopped.stop()
    copy = RealAgent(stopped.directory.with_name("copy"))
    shutil.copytree(stopped.directory, copy.directory)
    assert "--adopt-data-dir" in refusal(copy.directory)
    copy.start("--adopt-data-dir")
    try:
        [new] = copy.call("GET", "/v1/members")
        assert new["id"] != old["id"]
        assert old["id"] in (copy.directory / "node.json.old-1").read_text()
        assert copy.executions("kept")[-1]["output"] == "hello\n"
        assert run(copy, "kept")["status"] == "success"
        assert copy.stop() == 0
        copy.start()
        assert [member["id"] for member in copy.call("GET", "/v1/members")] == [new["id"]]
        assert [one["status"] for one in copy.executions("kept")] == ["success", "success"]
        assert not (copy.directory / "recovered").exists()
    finally:
        copy.stop()


def launch(agent: RealAgent, *before: str, stdout: int | None = None) -> None:
    """Start the agent with `before` as a prefix of its command line, or with its stdout redirected."""
    args = [
        *before,
        sys.executable,
        "-m",
        "meshcron",
        "up",
        "--data-dir",
        str(agent.directory),
        *LOOPBACK,
        *agent.flags,
    ]
    with agent.directory.with_suffix(".log").open("ab") as log:
        agent.process = subprocess.Popen(args, env=environment(), stdout=stdout or log, stderr=log)
    wait_for(lambda: not agent.running or (agent.directory / "agent.json").exists(), "the agent's start", START_SECONDS)
    assert agent.running, agent.log


def on_a_terminal(agent: RealAgent) -> str:
    """Start and stop the agent with a terminal as stdout, and return what it printed."""
    ours, theirs = pty.openpty()
    try:
        launch(agent, stdout=theirs)
        agent.stop()
    finally:
        os.close(theirs)
    return drain(ours).decode()


def test_the_first_start_on_a_terminal_prints_the_command_to_add_a_machine(stopped: RealAgent) -> None:
    """The printed command contains the cluster key. A second start does not print it, and the log never contains the
    key."""
    printed = on_a_terminal(stopped)
    key = (stopped.directory / "cluster.key").read_text().strip()
    assert f"on another machine: MESHCRON_KEY={key} meshcron up" in printed
    assert printed.startswith("meshcron: ready at ")
    assert [step for step in NEXT_STEPS if step not in printed] == []
    (second_start,) = on_a_terminal(stopped).splitlines()
    assert second_start.startswith("meshcron: ready at ")
    assert "mk1-" not in stopped.log


@pytest.mark.parametrize(
    "output", [">/dev/full", "| true", ">&-", ">&- 2>&-", "<&- >&- 2>&-", ">/dev/full 2>/dev/full"]
)
def test_an_agent_starts_although_its_stdout_is_unwritable(stopped: RealAgent, output: str) -> None:
    """The agent starts and runs jobs even if its stdout is a full disk, a broken pipe, or closed."""
    launch(stopped, "/bin/sh", "-c", f'"$@" {output}', "sh")
    stopped.add("greets", "echo hello")
    assert run(stopped, "greets")["output"] == "hello\n"
    os.kill(stopped.record["pid"], signal.SIGTERM)
    assert stopped.process is not None
    stopped.process.wait(READY_SECONDS)


def test_the_cluster_key_is_not_printed_when_stdout_is_a_file(stopped: RealAgent) -> None:
    """If its output is stored, as that of a service is, the agent suggests `meshcron invite` instead of printing the
    key."""
    stopped.start()
    assert f"meshcron invite --data-dir {stopped.directory}" in stopped.log
    assert (stopped.directory / "cluster.key").read_text().strip() not in stopped.log
    assert [step for step in NEXT_STEPS if step in stopped.log] == []


def test_a_run_without_a_free_slot_is_shown_as_waiting(stopped: RealAgent) -> None:
    """A run is listed as waiting, with the reason, until a slot is free. Meanwhile its job is not shown as running."""
    agent, go = stopped, stopped.directory.with_name("go")
    agent.start("--slots", "1")
    agent.add("long", f"until [ -e {go} ]; do sleep 0.05; done")
    agent.add("short")
    for name in ("long", "short"):
        agent.call("POST", f"/v1/jobs/{name}/run")
    (waits,) = wait_for(lambda: agent.call("GET", "/v1/history?status=waiting"), "it waits")
    assert (waits["job_name"], waits["status"]) == ("short", "waiting")
    assert waits["reason"] == "all 1 slots of one are in use; long has the most slots (1 of 1)"
    assert [agent.call("GET", f"/v1/jobs/{name}")["status"] for name in ("long", "short")] == ["running", ""]
    go.touch()
    wait_for(lambda: agent.executions("short")[-1]["status"] == "success", "its turn")
    assert agent.executions("short")[-1]["reason"] == ""


def test_jobs_inherit_the_original_limit_of_open_files(stopped: RealAgent) -> None:
    """The agent raises its own limit of open files, but a job gets the limit that the agent was started with."""
    launch(stopped, "/bin/sh", "-c", 'ulimit -S -n 200; exec "$@"', "sh")
    assert stopped.process is not None
    limits = Path(f"/proc/{stopped.process.pid}/limits").read_text()
    (line,) = [line for line in limits.splitlines() if line.startswith("Max open files")]
    assert int(line.split()[3]) > 200
    stopped.add("limit", "ulimit -S -n")
    assert run(stopped, "limit")["output"] == "200\n"


def test_an_agent_keeps_working_when_its_log_is_unwritable(stopped: RealAgent) -> None:
    """With stderr on a full device, log lines are lost, but the agent still reloads, runs jobs and stops cleanly."""
    with Path("/dev/full").open("wb") as full:
        args = ["up", "--data-dir", str(stopped.directory), *LOOPBACK, *stopped.flags]
        stopped.process = subprocess.Popen(
            [sys.executable, "-m", "meshcron", *args], env=environment(), stdout=subprocess.DEVNULL, stderr=full
        )
    wait_for((stopped.directory / "agent.json").exists, "the agent's start", START_SECONDS)
    configure(stopped, 'tag = ["role=db"]\n')
    stopped.process.send_signal(signal.SIGHUP)
    wait_for(lambda: stopped.call("GET", "/v1/members")[0]["Tags"] == {"role": "db"}, "the new tags")
    stopped.add("fine")
    assert run(stopped, "fine")["status"] == "success"
    assert stopped.stop() == 0
    assert stopped.process.wait(READY_SECONDS) == 0
