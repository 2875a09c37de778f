"""An agent dies while somebody looks at the page."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.browser.conftest import overview
from tests.integration.mesh.real_cluster import RealCluster, three_voters

pytestmark = pytest.mark.browser


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RealCluster]:
    """Three voters with one job."""
    with three_voters(tmp_path) as real:
        real.leader.add("backup", "echo saved")
        yield real


def test_the_leader_dies(cluster: RealCluster, chromium: Browser) -> None:
    """The page is another agent's: it says who is missing and who leads instead, and a job runs."""
    dead = cluster.leader
    with overview(chromium, cluster.followers[0]) as page:
        expect(page.locator(".health")).to_contain_text(f"3 agents up, {dead.name} leads")
        dead.kill()
        expect(page.locator(".health")).to_contain_text(f"2 agents up, {dead.name} is missing")
        successor = cluster.leader.name
        expect(page.locator(".health")).to_contain_text(f"{successor} leads, no other voter may fail")
        expect(page.locator("footer")).to_contain_text(f"leader {successor}")
        page.get_by_role("link", name="backup").first.click()
        page.get_by_role("button", name="Run now").click()
        expect(page.locator(".log")).to_contain_text("saved")


def test_the_agent_of_the_page_dies(cluster: RealCluster, chromium: Browser) -> None:
    """The page stays as it was, and says since when. Once the agent is back the page goes on by itself."""
    agent = cluster.followers[0]
    port = agent.url.rpartition(":")[2]
    with overview(chromium, agent) as page:
        page.clock.install()
        page.reload()
        expect(page.locator("footer")).to_contain_text("live")
        agent.kill()
        page.clock.fast_forward(60_000)
        expect(page.locator("footer")).to_contain_text("silent since")
        expect(page.locator(".health")).to_contain_text("All is well.")
        agent.start("--http", f"127.0.0.1:{port}")
        expect(page.locator("footer")).to_contain_text("live")
