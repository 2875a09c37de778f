"""A user kills a job of three real agents, while some of its runs are running and others wait for a slot."""

from __future__ import annotations

import json
from collections import Counter

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import three_voters
from tests.integration.notify.loopback import Hook

pytestmark = pytest.mark.slow

SLOTS = 4
RUNS = 10


def test_killing_a_job_starts_none_of_the_runs_that_wait_for_a_slot(tmp_path, ledger):
    """Another job holds a slot of one machine, so one run is running on two machines and waits on the third."""
    starts = tmp_path / "starts"
    starts.touch()
    flags = ("--notify-local", "127.0.0.1", "--slots", str(SLOTS))
    with Hook() as hook, three_voters(tmp_path, *flags, ledger=ledger) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]

        def statuses(job):
            return Counter(execution["status"] for execution in leader.executions(job))

        def alerts():
            notices = (notice for request in hook.requests for notice in json.loads(request.body)["notices"])
            return [(notice["job"], notice["occasion"]) for notice in notices]

        assert cli(follower, f"notify add hook {hook.url}").exit_code == 0
        leader.add("other", "exec sleep 120", "@manually", tags={"role": "db"})
        leader.add("sync", f"echo started >>{starts}; exec sleep 120", "@manually", concurrency="allow")
        leader.add("broken", "exit 1", "@manually", tags={"role": "db"})
        try:
            leader.call("POST", "/v1/jobs/other/run")
            wait_for(lambda: statuses("other") == {"running": 1}, "the other job")
            for _ in range(RUNS):
                leader.call("POST", "/v1/jobs/sync/run")
            running = 3 * SLOTS - 1
            waiting = 3 * RUNS - running
            wait_for(lambda: statuses("sync")["running"] == len(starts.read_text().split()) == running, "full slots")

            killed = cli(follower, "kill sync")
            print(killed.stdout)
            wait_for(lambda: statuses("sync").keys() <= {"killed", "skipped"}, "the end of all runs")
            assert statuses("sync") == {"killed": running, "skipped": waiting}
            assert len(starts.read_text().split()) == running
            assert Counter(line.split()[0] for line in killed.stdout.splitlines()) == {
                "Sent": running,
                "Canceled": waiting,
            }
            assert (killed.exit_code, cli(follower, "kill sync").exit_code, statuses("other")) == (0, 3, {"running": 1})

            leader.call("POST", "/v1/jobs/broken/run")  # an alert about the killed job would arrive before this one
            assert wait_for(alerts, "an alert") == [("broken", "failure")]
        finally:
            for job in ("sync", "other"):
                cli(leader, f"kill {job}")
            wait_for(lambda: not leader.call("GET", "/v1/busy"), "the end of all processes")
