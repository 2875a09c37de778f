"""An agent dies while a page of the web UI is open."""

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


def test_the_page_of_a_follower_keeps_working_when_the_leader_dies(cluster: RealCluster, chromium: Browser) -> None:
    """The page names the offline machine and the new leader, and can still run a job."""
    dead = cluster.leader
    with overview(chromium, cluster.followers[0]) as page:
        expect(page.locator(".tiles")).to_contain_text("3 of 3 machines online")
        dead.kill()
        expect(page.locator(".tiles")).to_contain_text("2 of 3 machines online")
        expect(page.locator(".need", has_text="offline")).to_contain_text(dead.name)
        successor = cluster.leader.name
        expect(page.locator(".health")).to_contain_text("The cluster stops if it loses another voting machine.")
        expect(page.locator("footer")).to_contain_text(f"Leader: {successor}")
        page.get_by_role("link", name="backup").first.click()
        page.get_by_role("button", name="Run now").click()
        expect(page.locator(".lead")).to_contain_text("Skipped")  # on the dead machine, which has no output
        expect(page.locator(".log:not([data-follow])")).to_contain_text("saved")
