"""A real agent on a kernel without pidfd_open, memfd_create and other recent system calls, as on a NAS."""

from __future__ import annotations

import ctypes
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.runtime.processes.host.table import has_exited, process_stat
from meshcron.runtime.processes.processes import STOP_GRACE_SECONDS
from tests.integration.agent import old_kernel
from tests.integration.agent.old_kernel import PR_SET_CHILD_SUBREAPER
from tests.integration.agent.real_agent import RealAgent, meshcron, until_there, wait_for

pytestmark = pytest.mark.slow

OLD_KERNEL = (sys.executable, "-I", old_kernel.__file__)


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    """A running agent under the seccomp filter that simulates Linux 3.10."""
    probe = [*OLD_KERNEL, sys.executable, "-c", "import ctypes; print(ctypes.CDLL(None).syscall(434, 1, 0))"]
    assert subprocess.check_output(probe) == b"-1\n", "pidfd_open still works"
    real = RealAgent(tmp_path / "data", before=OLD_KERNEL)
    real.start()
    yield real
    (tmp_path / "go").touch()
    if real.running:
        real.stop()


def statuses(agent: RealAgent, name: str) -> list[str]:
    return [one["status"] for one in agent.executions(name)]


def test_runs_can_be_adopted_and_killed_on_an_old_kernel(agent: RealAgent, tmp_path: Path) -> None:
    """After a restart of the agent, an adopted run still blocks a concurrent run, and its end is recorded. Another
    adopted run can be killed."""
    wait = until_there(tmp_path / "go")
    agent.add("long", f"echo once >>{tmp_path}/ran; {wait}", concurrency="forbid")
    agent.add("wild", wait)
    for name in ("long", "wild"):
        agent.call("POST", f"/v1/jobs/{name}/run")
    wait_for(lambda: statuses(agent, "long") == statuses(agent, "wild") == ["running"], "the starts")
    agent.kill()
    agent.start()

    # Until the agent has reported the process, a manual run waits. Then it is skipped, and the next one is refused.
    wait_for(lambda: agent.client("POST", "/v1/jobs/long/run").status == 409, "the refusal")
    wait_for(lambda: set(statuses(agent, "long")) - {"skipped"} == {"running"}, "the end of the waiting")
    assert meshcron("kill", "wild", MESHCRON_DATA_DIR=str(agent.directory)).returncode == 0
    wait_for(lambda: statuses(agent, "wild") == ["killed"], "the kill")
    (tmp_path / "go").touch()
    wait_for(lambda: set(statuses(agent, "long")) - {"skipped"} == {"success"}, "the end")
    assert (tmp_path / "ran").read_text() == "once\n"


def test_a_scheduled_job_gets_its_payload_on_an_old_kernel(agent: RealAgent) -> None:
    """The agent passes a job's payload, and the secrets to mask in its output, in anonymous files. That must work on a
    kernel without `memfd_create`."""
    agent.add("cat", "cat", "@every 1s", payload="hello", fail_on_output="ERROR")
    ended = wait_for(lambda: [one for one in agent.executions("cat") if one["status"] in {"success", "failed"}])
    assert (ended[0]["status"], ended[0]["output"]) == ("success", "hello")
    assert "Traceback" not in agent.log


def test_an_agent_that_cannot_become_a_subreaper_warns_and_still_kills_orphaned_processes(tmp_path: Path) -> None:
    """SIGTERM ends a job's shell, but not its child in a new session. Without subreaper support in the kernel, that
    orphan does not become a child of the agent. Killing the job still ends it."""
    # An earlier test may have made this process a subreaper, which would get the orphan instead of process 1.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (0, 0, 0, 0)))
    agent, noted = RealAgent(tmp_path / "data", before=(*OLD_KERNEL, "--no-subreaper")), tmp_path / "pid"
    agent.start()
    try:
        assert "cannot become the parent of orphaned processes" in agent.log
        child = f'trap "" TERM; echo $$ >{noted}.new; mv {noted}.new {noted}; exec sleep 60'
        agent.add("wild", f"setsid sh -c '{child}' & wait")
        agent.call("POST", "/v1/jobs/wild/run")
        orphan = process_stat(int(wait_for(lambda: noted.exists() and noted.read_text(), "the orphan")))
        assert orphan is not None
        wait_for(lambda: process_stat(orphan.pid).session == orphan.pid, "its own session")
        wait_for(lambda: statuses(agent, "wild") == ["running"], "the start")
        assert meshcron("kill", "wild", MESHCRON_DATA_DIR=str(agent.directory)).returncode == 0
        wait_for(lambda: statuses(agent, "wild") == ["killed"], "the kill", STOP_GRACE_SECONDS + 20)
        wait_for(lambda: has_exited(orphan.pid, orphan.start), "the end of the orphan")
    finally:
        agent.stop()
