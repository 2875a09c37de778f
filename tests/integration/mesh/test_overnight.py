"""A desktop that is switched off overnight, beside a server. The test shifts the clocks of both agents."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.integration.mesh.test_clocks import HOUR_SECONDS, Clocks

pytestmark = pytest.mark.slow

DAY_SECONDS = 24 * HOUR_SECONDS

JOBS = {
    "daily": ["@daily"],
    "daily-alone": ["@daily", "--standalone"],
    "evening": ["0 18 * * *"],
    "evening-alone": ["0 18 * * *", "--standalone"],
}


def test_a_desktop_catches_up_on_its_daily_job_but_not_on_that_of_the_evening(directory: Path) -> None:
    """It is off from 17:00 to 09:00."""
    cluster = RealCluster(directory, ["server", "desktop"])
    server, desktop = cluster.agents
    desktop.flags += ("--sometimes-offline",)
    clocks, starts = Clocks(cluster), directory / "starts"
    to_midnight = DAY_SECONDS - int(time.time()) % DAY_SECONDS

    def start_at(hour: int) -> None:
        for agent in cluster.agents:
            clocks.shift(agent, to_midnight + hour * HOUR_SECONDS)
            agent.start(**clocks.variables(agent))
            wait_for(lambda: server.leader_name, "a leader", FORM_SECONDS)
        cluster.heal(1, FORM_SECONDS)

    def statuses() -> dict[str, list[str]]:
        return {name: [run["status"] for run in server.executions(name) if run["status"] != "armed"] for name in JOBS}

    try:
        start_at(17)
        for name, options in JOBS.items():
            command = f"echo {name} >>{starts}"
            cli("add", name, *options, "--tz", "UTC", "--on", "desktop", "--data-dir", server.directory, "--", command)
        assert (desktop.stop(), server.stop()) == (0, 0)

        start_at(24 + 9)
        expected = {name: ["success" if name.startswith("daily") else "skipped"] for name in JOBS}
        wait_for(lambda: statuses() == expected, "a record of each job", FORM_SECONDS)
        assert sorted(starts.read_text().split()) == ["daily", "daily-alone"]
    finally:
        cluster.close()
