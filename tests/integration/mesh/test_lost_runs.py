"""An agent is stopped during a long run until that run is lost, with real agents and a real receiver."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import three_voters
from tests.integration.notify.loopback import Hook

pytestmark = pytest.mark.slow

SHORT_LOSSES = "tests.integration.mesh.short_losses"


def test_a_lost_run_is_running_again_when_its_agent_reports_the_process(directory: Path, tmp_path: Path) -> None:
    """The job's next times wait for the machine meanwhile. Neither they nor another job with the lock start beside the
    process, and `kill` ends it."""
    starts, finished = tmp_path / "starts", tmp_path / "finished"
    with Hook() as hook, three_voters(directory, "--notify-local", "127.0.0.1", module=SHORT_LOSSES) as cluster:
        leader, machine = cluster.leader, cluster.followers[0]
        leader.call("POST", "/v1/notify", {"name": "chat", "to": hook.url})
        command = f"echo $$ >> {starts}; test -e {finished} || exec sleep 120"
        on_machine = {"meshcron.host": machine.name}
        leader.add("backup", command, "*/2 * * * * *", tags=on_machine, concurrency="forbid", lock="db")
        leader.add("report", "true", tags={"meshcron.host": leader.name}, lock="db")
        [run] = wait_for(lambda: leader.call("GET", "/v1/busy"), "the start")

        def status() -> str:
            return next(str(record["status"]) for record in leader.executions("backup") if record["id"] == run["id"])

        def statuses(job: str) -> list[str]:
            return [record["status"] for record in leader.executions(job)]

        def events() -> list[str]:
            notices = (notice for request in hook.requests for notice in json.loads(request.body)["notices"])
            return [notice["occasion"] for notice in notices if notice["job"] == "backup"]

        wait_for(lambda: status() == "running", "the start")
        machine.kill()
        wait_for(lambda: status() == "lost", "the loss")
        wait_for(lambda: "waiting" in statuses("backup") and events() == ["failure"], "a catch-up and the alert")
        assert leader.call("GET", "/v1/busy") == []

        machine.start()
        wait_for(lambda: status() == "running", "the report of the process")
        assert [record["id"] for record in leader.call("GET", "/v1/busy")] == [run["id"]]
        waiting = leader.call("POST", "/v1/jobs/report/run")
        assert waiting["wait_reason"] == f"lock db is held by backup on {machine.name}"
        decided = len(statuses("backup"))
        wait_for(lambda: len(statuses("backup")) > decided, "the next scheduled time")
        [pid] = starts.read_text().split()
        assert Path("/proc", pid).exists()

        finished.touch()
        assert meshcron("kill", "backup", run["id"], "--data-dir", leader.directory).returncode == 0
        wait_for(lambda: (status(), statuses("report")) == ("killed", ["success"]), "the kill")
        wait_for(lambda: events() == ["failure", "recovery"], "the recovery")
