"""An imported crontab needs the other machines as little as it did under cron."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.agent.ticks import seconds_of
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import three_voters

pytestmark = pytest.mark.slow

NAMES = ("plain", "secret")

LINES = """\
* * * * * echo "$MESHCRON_SCHEDULED_AT" >>{directory}/plain
DB_PASSWORD=hunter2
* * * * * test "$DB_PASSWORD" = "$(echo 2retnuh | rev)" && echo "$MESHCRON_SCHEDULED_AT" >>{directory}/secret
"""


def test_imported_lines_run_while_two_of_three_voters_are_off(directory: Path) -> None:
    """The machine also restarts meanwhile. The jobs run every second, because a crontab's minute is too long."""
    with three_voters(directory) as cluster:
        server, *others = cluster.agents
        (crontab := directory / "crontab").write_text(LINES.format(directory=directory))
        imported = cli(server, f"import crontab {crontab} --tz UTC --dialect debian --yes")
        assert imported.exit_code == 0, imported.output
        jobs = dict(zip(NAMES, ("echo-one", "echo-one-2"), strict=True))
        for name, job in jobs.items():
            (directory / name).touch()
            server.call("PATCH", f"/v1/jobs/{job}", {"schedule": "* * * * * *", "history": {"runs": 1000}})
        taken = cli(server, f"import crontab {crontab} --tz UTC --dialect debian --yes --take-over")
        assert "2 taken over" in taken.output

        def starts(name: str) -> list[int]:
            return [seconds_of(line) for line in (directory / name).read_text().split("\n")[:-1]]

        def wait_for_new_starts() -> None:
            now = time.time()
            wait_for(lambda: all(max(starts(name), default=0) > now for name in NAMES), "a run of each line", 40.0)

        wait_for_new_starts()
        for other in others:
            other.kill()
        wait_for_new_starts()
        assert server.stop() == 0
        server.start()
        wait_for_new_starts()
        alone = {job: starts(name) for name, job in jobs.items()}

        def has_results() -> bool:
            return all(
                set(times) <= {seconds_of(run["scheduled_at"]) for run in server.executions(job) if run["success"]}
                for job, times in alone.items()
            )

        cluster.heal()
        wait_for(has_results, "the results")
        for times in map(starts, NAMES):
            assert len(times) == len(set(times))
