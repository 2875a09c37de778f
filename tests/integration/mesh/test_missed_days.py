"""`run --since` on three agents whose clocks the test moves."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests import shared_clock
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster

JOBS = ("export", "load", "report")


@pytest.mark.slow
def test_one_command_runs_a_chain_for_four_missed_days_across_a_kill_of_the_leader(tmp_path: Path) -> None:
    """The follower with the jobs is off until the start deadline of the fourth day has passed. The leader is killed
    during the second day's `load`. Each job logs its start, and then waits until the test releases it."""
    clock, cluster = shared_clock.SharedClock(tmp_path / "clock"), RealCluster(tmp_path, ["one", "two", "three"])
    variables, log = {shared_clock.VARIABLE: str(clock.file)}, tmp_path / "starts"
    first = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) + timedelta(hours=12)
    days = [f"{first + timedelta(day):%Y-%m-%dT%H:%M:%SZ}" for day in range(4)]
    steps, step_name = [f"{job}-{day}" for day in days for job in JOBS], "$MESHCRON_JOB-$MESHCRON_SCHEDULED_AT"
    follower = cluster["three"]
    log.touch()

    def needs_attention() -> bool:
        return bool(follower.call("GET", "/v1/jobs/export")["health"]["needs_attention"])

    with ThreadPoolExecutor(1) as pool:
        try:
            for agent in cluster.agents:
                agent.module = shared_clock.MODULE
                agent.flags += ("--priority", "1" if agent is follower else "2")
                agent.spawn(**variables)
            for agent in cluster.agents:
                agent.wait()
            cluster.heal(3, FORM_SECONDS)
            wait_for(lambda: cluster.leader is not follower, "a leader with a higher priority", FORM_SECONDS)
            leader = cluster.leader
            command = f"echo {step_name} >>{log}; {until_there(tmp_path / step_name)}"
            common = {"tags": {"meshcron.host": follower.name}, "concurrency": "forbid"}
            leader.add("export", command, f"0 {first.hour} * * *", **common)
            leader.add("load", command, parent_jobs=["export"], **common)
            leader.add("report", command, parent_jobs=["load"], **common)
            wait_for(lambda: all(one.mesh["protocol"] == PROTOCOL for one in cluster.agents), "the newest protocol")

            follower.stop()
            clock.jump_to((first + timedelta(days=3, hours=2)).timestamp())
            wait_for(lambda: sum(one["count"] for one in leader.executions("export")) == 4, "four missed days")
            follower.start(**variables)
            cluster.heal(3, FORM_SECONDS)
            wait_for(needs_attention, "the follower knows of the missed days")

            period = pool.submit(cli, follower, f"run export --since {days[0]} --yes")
            attention = []
            for step in steps:
                wait_for(lambda step=step: step in log.read_text() or period.done(), step, FORM_SECONDS)
                if step == f"load-{days[1]}":
                    assert cluster.leader is not follower
                    cluster.leader.kill()
                if step.startswith("export"):
                    attention.append(needs_attention())
                (tmp_path / step).touch()
            result = period.result(FORM_SECONDS)

            assert (result.exit_code, log.read_text().split()) == (0, steps), result.output
            assert [*attention, needs_attention()] == [True, True, True, True, False]
            assert ["backfill" in line for line in result.stdout.splitlines()[-4:]] == [True, True, True, False]
        finally:
            cluster.close()
