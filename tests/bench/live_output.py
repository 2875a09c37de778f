"""Measures the CPU time that a live output costs its tab in Chromium. It must grow no faster than the output."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from agents import Agent, wait_until
from bench import Bench
from failed import Failed
from table import Figure

SHORT_LINES, LONG_LINES = 6_000, 60_000
RATIO_MAX = 15
TIMEOUT_SECONDS = 900

PRINTER = """\
import os, sys, time
while not os.path.exists(sys.argv[1]):
    time.sleep(0.05)
for number in range(1, int(sys.argv[2]) + 1):
    print(f"\\033[32mcopied\\033[0m /srv/data/file-{number}", flush=number % 100 == 0)
    if number % 100 == 0:
        time.sleep(0.05)
"""
"""Waits for a file, and then prints 2,000 lines a second."""


def tab_seconds(bench: Bench, agent: Agent, lines: int) -> float:
    """The CPU time of a new browser's renderers, from the first line until the page of the finished run is drawn."""
    from tests.browser.conftest import launched, link  # only this figure needs Playwright

    name = f"lines-{lines}"
    printer, start_file = bench.directory / "printer.py", bench.directory / f"{name}.start"
    printer.write_text(PRINTER)
    command = f"'{sys.executable}' '{printer}' '{start_file}' {lines}"
    agent.call("POST", "/v1/jobs", {"name": name, "schedule": "@manually", "command": command})
    agent.call("POST", f"/v1/jobs/{name}/run")
    wait_until("the run", lambda: agent.call("GET", f"/v1/executions/{name}"), TIMEOUT_SECONDS)
    run_id = agent.call("GET", f"/v1/executions/{name}")[0]["run_id"]

    with launched() as browser:
        devtools = browser.new_browser_cdp_session()

        def renderer_seconds() -> float:
            processes = devtools.send("SystemInfo.getProcessInfo")["processInfo"]
            return sum(process["cpuTime"] for process in processes if process["type"] == "renderer")

        page = browser.new_page()
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.goto(link(agent.directory))
        page.goto(f"{agent.url}/ui/runs/{run_id}")
        page.wait_for_selector(".log[data-follow]")
        before = renderer_seconds()
        with page.expect_navigation():  # the page reloads itself when the run ends
            start_file.touch()
        page.evaluate("new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
        seconds = renderer_seconds() - before
        if not page.locator(".log li").last.inner_text().endswith(f"file-{lines}"):
            raise Failed(f"the page does not show line {lines}")
        return seconds


def measure(bench: Bench) -> Iterator[Figure]:
    with bench.running("output") as cluster:
        short, long = (tab_seconds(bench, cluster.leader_agent, lines) for lines in (SHORT_LINES, LONG_LINES))
    yield Figure(
        f"a tab's CPU time for {LONG_LINES:,} live lines, against {SHORT_LINES:,}",
        f"{long / short:.1f} times ({long:.1f} s / {short:.1f} s)",
        f"<= {RATIO_MAX} times",
        met=long / short <= RATIO_MAX,
    )
