"""The picture of the web page in the README: `python -m tests.browser.picture` writes docs/page.png.

It shows one agent with a night behind it. The runs of the last hours are written into its database while it is down.
The last run of each job is a real one.
"""

from __future__ import annotations

import shutil
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import sync_playwright

from meshcron.domain.model import DAY_US, HOUR_US, MINUTE_US, SECOND_US, Execution, Status
from meshcron.formats.rows import ExecutionRow
from tests.browser.conftest import link
from tests.browser.past import write
from tests.integration.agent.real_agent import ROOT, RealAgent

FULL = "echo 'rsync: write failed on /srv/photos: No space left on device (28)'; exit 11"

DAILY = 24 * 60
JOBS = (
    # name, schedule, command; then in minutes: interval, first run after midnight, duration
    ("photos", "0 4 * * *", FULL, DAILY, 4 * 60, 95),
    ("database", "30 2 * * *", "echo 412 MB saved", DAILY, 150, 50),
    ("reindex", "@manually", "for n in $(seq 600); do echo page $n; sleep 1; done", DAILY, 12 * 60, 130),
    ("mail", "*/20 * * * *", "echo 3 new messages", 20, 0, 4),
    ("certificates", "0 */6 * * *", "echo 4 certificates, the next one ends in 41 days", 360, 0, 9),
    ("snapshots", "0 * * * *", "echo 24 snapshots kept", 60, 0, 12),
)

SHOWN_HOURS = 17
SIZE = {"width": 1280, "height": 560}


def night(folder: Path) -> Iterator[ExecutionRow]:
    """What ran in the last hours."""
    with sqlite3.connect(folder / "database") as database:
        uids = dict(database.execute("SELECT name, uid FROM jobs"))
    now_us = time.time_ns() // 1000
    midnight_us = now_us // DAY_US * DAY_US
    past = sorted(
        (due_us, name, takes)
        for name, _, _, every, first, takes in JOBS
        for due_us in range(midnight_us - DAY_US + first * MINUTE_US, now_us - takes * MINUTE_US, every * MINUTE_US)
        if now_us - due_us < SHOWN_HOURS * HOUR_US
    )
    failed = max(run for run in past if run[1] == "certificates")
    for number, (due_us, name, takes) in enumerate(past, -len(past)):
        yield ExecutionRow(
            Execution(
                id=f"{-number:032x}",
                uid=uids[name],
                run_id=f"{uids[name]}:0:{due_us}",
                index=number,  # negative, so it sorts before the agent's own records
                revision=1,
                attempt=1,
                trigger="schedule",
                scheduled_wall_us=due_us,
                due_cluster_us=number,
                start_by_cluster_us=number,
                agent="attic",
                status=Status.FAILED if (due_us, name, takes) == failed else Status.SUCCESS,
                started_wall_us=due_us + SECOND_US // 100,
                finished_wall_us=due_us + takes * MINUTE_US,
                exit_code=0,
            )
        )


def main() -> None:
    with tempfile.TemporaryDirectory() as top:
        agent = RealAgent(Path(top) / "attic", "--name", "attic")
        agent.folder.mkdir()
        agent.start()
        for name, schedule, command, *_ in JOBS:
            agent.add(name, command, schedule)
        agent.stop()
        write(agent.folder, tuple(night(agent.folder)))
        agent.start()
        try:
            for name, *_ in JOBS:
                agent.call("POST", f"/v1/jobs/{name}/run")
            time.sleep(3)
            with sync_playwright() as playwright:
                browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
                page = browser.new_page(viewport=SIZE, device_scale_factor=1.5)
                page.goto(link(agent.folder))
                page.screenshot(path=ROOT / "docs" / "page.png")
                browser.close()
        finally:
            agent.stop()


if __name__ == "__main__":
    main()
