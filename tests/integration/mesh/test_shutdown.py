"""What a real agent reports when its machine shuts down. The test acts as the unit's ExecStop."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest

from meshcron.cli.cluster import shipped
from tests.integration.agent.real_agent import READY_SECONDS, until_there, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster

RESTARTED = ("failed", "the machine restarted")


def announce_shutdown(agent: MeshAgent) -> None:
    """Check that the agent handles the unit's signal, and send it. The pattern and the number come from the unit."""
    assert agent.process is not None
    found = re.search(r'(?s)"(\^SigCgt:.*?)\$\$".*?kill -(\d+) ', shipped.unit({}))
    assert found is not None
    assert re.search(f"(?m){found[1]}$", Path(f"/proc/{agent.process.pid}/status").read_text())
    agent.process.send_signal(int(found[2]))


@pytest.mark.slow
def test_a_run_releases_its_lock_at_a_shutdown_once_all_its_processes_have_ended(
    cluster: RealCluster, tmp_path: Path
) -> None:
    """One job traps TERM and exits with 0. The shell of the other dies, but its child cleans up. The agent reports each
    when it has ended, and then exits."""
    server, laptop = cluster.leader, cluster.followers[0]
    cleaned, work = tmp_path / "cleaned", until_there(tmp_path / "never")
    commands = {
        "trapping": f"trap 'exit 0' TERM; echo $$ >{tmp_path}/trapping; {work}",
        "cleaning": f"(trap '{until_there(cleaned)}; exit' TERM; echo $$ >{tmp_path}/cleaning; {work}) & wait",
    }

    def results(name: str) -> list[tuple[str, str]]:
        return [(one["status"], one["reason"]) for one in server.executions(name)]

    groups = []
    for name, command in commands.items():
        file = tmp_path / name
        file.touch()
        server.add(name, command, lock=name, tags={"meshcron.host": laptop.name})
        server.add(f"after-{name}", lock=name, tags={"meshcron.host": server.name})
        server.call("POST", f"/v1/jobs/{name}/run")
        groups.append(os.getpgid(int(wait_for(file.read_text, f"the start of {name}"))))
        wait_for(lambda name=name: results(name) == [("running", "")], f"{name} is running")  # type: ignore[misc]
        server.call("POST", f"/v1/jobs/after-{name}/run")

    announce_shutdown(laptop)
    for group in groups:
        os.killpg(group, signal.SIGTERM)
    wait_for(lambda: results("after-trapping") == [("success", "")], "the first lock")
    assert (results("trapping"), results("cleaning"), laptop.running) == ([RESTARTED], [("running", "")], True)

    cleaned.touch()
    assert laptop.process is not None
    assert laptop.process.wait(READY_SECONDS) == 0
    laptop.start()  # on a stalled machine, the leader may have needed more than the agent's 2 s
    wait_for(lambda: results("after-cleaning") == [("success", "")], "the second lock")
    assert results("cleaning") == [RESTARTED]
    for name in commands:
        server.call("DELETE", f"/v1/jobs/{name}")
        server.call("DELETE", f"/v1/jobs/after-{name}")
