"""Jobs that an agent of the last release has started end with their output and exit code under the current build."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.integration.agent.real_agent import RealAgent, until_there, wait_for

pytestmark = pytest.mark.slow

OUTPUT_MAX = 64 * 1024

MARKER = re.compile(r"\n\[meshcron: ([0-9]+) bytes not kept\]\n")

FLOOD, FLOOD_OUTPUT = "seq 100000", "".join(f"{number}\n" for number in range(1, 100_001))
"""A command that prints nine times the output limit, and its output."""


@dataclass(frozen=True)
class Job:
    """A job that runs `first`, waits until the test creates the file `gate`, and then runs `then`."""

    first: str = "echo before"
    first_output: str = "before\n"
    gate: str = "upgraded"
    then: str = "echo after >&2"
    then_output: str = "after\n"
    status: str = "success"
    exit_code: int = 0
    fields: dict[str, object] = field(default_factory=dict)


JOBS = {
    "plain": Job(),
    "failing": Job(then="echo after; exit 3", status="failed", exit_code=3),
    "unattended": Job(gate="stopped", then="echo after; exit 4", status="failed", exit_code=4),
    "masked": Job(then='echo "$PASSWORD"', then_output="***\n", fields={"secrets": ["PASSWORD"]}),
    "clean": Job(fields={"fail_on_output": "error"}),
    "matching": Job(status="failed", fields={"fail_on_output": "after"}),
    "cut": Job(FLOOD, FLOOD_OUTPUT),
    "cut-again": Job(FLOOD, FLOOD_OUTPUT, then=FLOOD, then_output=FLOOD_OUTPUT),
    "cut-and-ended": Job(FLOOD, FLOOD_OUTPUT, gate="started"),
}

OTHER_USER = Job("id -un", "nobody\n", then="echo after >/dev/stderr", fields={"run_as_user": "nobody"})
"""Only an agent that runs as root can start this job."""


@pytest.fixture
def gates() -> Iterator[Path]:
    """A directory that every user can read."""
    with tempfile.TemporaryDirectory(prefix="meshcron-gates-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data", "--output-max", "64KiB", *["--run-as=nobody"] * (os.geteuid() == 0))
    yield real
    if real.running:
        real.kill()


def start(agent: RealAgent, **variables: str) -> str:
    """Start the agent, wait until it is ready, and return its version."""
    agent.start(**variables)
    wait_for(lambda: agent.client("GET", "/ready").status == 200, "a ready agent")
    return str(agent.call("GET", "/v1/")["agent"]["version"])


def execution(agent: RealAgent, name: str) -> dict[str, Any]:
    [only] = agent.executions(name)
    return only


def output_of(agent: RealAgent, name: str) -> str:
    response = agent.client("GET", f"/v1/executions/{name}/{execution(agent, name)['id']}/output")
    assert response.status == 200, response
    return response.body.decode()


def is_kept(output: str, written: str) -> bool:
    """Whether an output is what the job wrote. Above the limit, it must be the beginning and the end, around a marker
    with the exact number of missing bytes. So it has no NUL bytes."""
    if len(written) <= OUTPUT_MAX:
        return output == written
    match MARKER.split(output):
        case [head, missing, tail] if head and tail and len(head + tail) <= OUTPUT_MAX:
            return (head, tail) == (written[: len(head)], written[len(head) + int(missing) :])
    return False


def wait_for_the_end(agent: RealAgent, *names: str) -> None:
    wait_for(lambda: all(execution(agent, name)["status"] != "running" for name in names), f"the end of {names}")


def test_a_job_of_a_release_ends_with_its_output_and_exit_code_after_the_upgrade(
    agent: RealAgent, gates: Path, old_build: dict[str, str]
) -> None:
    """The release starts the jobs, and cuts the long outputs. One job ends before the agent stops, and one while no
    agent runs. The current build returns the same outputs while the others still run, and then records their ends."""
    jobs = JOBS | ({"other-user": OTHER_USER} if os.geteuid() == 0 else {})
    old_version = start(agent, **old_build)
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "open sesame"})
    for name, job in jobs.items():
        agent.add(name, f"{job.first}; {until_there(gates / job.gate)}; {job.then}", **job.fields)
        agent.call("POST", f"/v1/jobs/{name}/run")
    for name, job in jobs.items():
        wait_for(lambda name=name: [one["status"] for one in agent.executions(name)] == ["running"], name)
        wait_for(lambda name=name, job=job: is_kept(output_of(agent, name), job.first_output), f"the output of {name}")
    (gates / "started").touch()
    wait_for_the_end(agent, "cut-and-ended")
    before = {name: output_of(agent, name) for name in jobs if name != "unattended"}

    assert agent.stop() == 0
    (gates / "stopped").touch()
    assert start(agent) != old_version
    wait_for_the_end(agent, "unattended")
    assert {name: output_of(agent, name) for name in before} == before
    running = [name for name in jobs if execution(agent, name)["status"] == "running"]
    assert running == [name for name, job in jobs.items() if job.gate == "upgraded"]

    (gates / "upgraded").touch()
    wait_for_the_end(agent, *jobs)
    for name, job in jobs.items():
        record, output, written = execution(agent, name), output_of(agent, name), job.first_output + job.then_output
        assert (record["status"], record["exit_code"]) == (job.status, job.exit_code), record
        assert is_kept(output, written), (name, len(output), MARKER.findall(output), output.count("\0"), output[-200:])
        assert record["output"], name
        assert written.endswith(record["output"]), name
        assert record["output_truncated"] == (len(written) > OUTPUT_MAX), name
