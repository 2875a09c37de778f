"""The Overview and the Jobs page with 40 jobs and a week of history; and every page's accessibility with that data."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from meshcron.domain.commands import PutJob
from meshcron.domain.constants import INDEFINITE_US
from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.screenshots import pages, problems

pytestmark = pytest.mark.browser

PHONE = {"width": 390, "height": 800}


@pytest.fixture
def cluster() -> DemoCluster:
    return DemoCluster()


@pytest.fixture
def url(cluster: DemoCluster) -> Iterator[str]:
    with served(cluster) as found:
        yield found


def names(page: Page) -> list[str]:
    return page.locator("[data-rows] .name a").all_inner_texts()


def test_overview_counts_link_to_their_jobs_and_the_timeline_expands(chromium: Browser, url: str) -> None:
    with signed_in(chromium, url, viewport=PHONE) as page:
        expect(page.locator(".tiles a")).to_have_text(
            [
                "2 failing",
                "1 overdue",
                "1 missed",
                "1 cannot run",
                "3 waiting",
                "26 OK",
                "1 acknowledged",
                "4 of 6 online, 1 asleep",
            ]
        )
        expect(page.locator("#timeline [aria-current]")).to_have_text("24 hours")
        expect(page.locator("#timeline li")).to_have_count(15)
        page.get_by_role("link", name="Show all 40 jobs").click()
        page.get_by_role("link", name="7 days").click()
        page.wait_for_url("**range=7d*")
        expect(page.locator("#timeline li")).to_have_count(40)
        # Its only run took 20 ms, which is less than a millionth of the range.
        short_run = page.locator("#timeline li", has_text="backup-alert").locator("path.ok")
        assert short_run.bounding_box()["width"] >= 2
        page.get_by_role("link", name="3 waiting").click()
        expect(page.locator("tbody .name a")).to_have_text(["jellyfin-scan", "smart-long-test", "transcode"])
        expect(page.locator(".alerts a")).to_have_text(["2 failing", "1 overdue", "1 missed", "1 machine offline"])


def test_jobs_can_be_sorted_grouped_selected_and_paused(chromium: Browser, url: str, cluster: DemoCluster) -> None:
    with signed_in(chromium, url) as page:
        page.goto("/ui/jobs?q=zfs")
        page.get_by_role("link", name="Duration").click()
        expect(page.locator("tbody .name a")).to_have_text(["zfs-snapshot", "zfs-replicate", "zfs-scrub"])
        page.get_by_role("link", name="Duration").click()
        page.get_by_role("link", name="Source").click()
        expect(page.locator(".group")).to_have_text(["backup 1", "system 2"])
        assert names(page) == ["zfs-replicate", "zfs-scrub", "zfs-snapshot"]
        page.wait_for_load_state()
        expect(page.locator(".bulk")).to_be_hidden()
        page.get_by_label("Select all").check()
        expect(page.locator(".bulk")).to_contain_text("3 selected")
        page.get_by_role("checkbox", name="zfs-scrub").uncheck()
        expect(page.locator(".bulk")).to_contain_text("2 selected")
        page.keyboard.press("Enter")  # must not press "Run now"
        page.get_by_role("button", name="Pause").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Pause 2 jobs?")
        page.get_by_role("button", name="Pause").click()
        expect(page.locator(".filters a", has_text="Paused")).to_have_text("Paused 2")
    paused = [(command.job.name, command.job.paused_until) for command, _ in cluster.commands]
    assert paused == [("zfs-replicate", INDEFINITE_US), ("zfs-snapshot", INDEFINITE_US)]


def test_enter_in_the_pause_menu_does_not_run_the_job(chromium: Browser, url: str, cluster: DemoCluster) -> None:
    with signed_in(chromium, url) as page:
        page.goto("/ui/jobs/fstrim")
        page.locator("summary", has_text="More").click()
        page.locator("summary", has_text="Pause").click()
        with page.expect_navigation():
            page.get_by_label("Until").press("Enter")
    assert [type(command) for command, _ in cluster.commands] == [PutJob]
    assert cluster.views["fstrim"].job.paused_until == INDEFINITE_US


def test_the_import_form_proposes_the_browser_time_zone_but_does_not_refill_it_once_cleared(
    chromium: Browser, url: str
) -> None:
    with signed_in(chromium, url, timezone_id="Asia/Tokyo") as page:
        page.goto("/ui/import")
        expect(page.get_by_label("Time zone")).to_have_value("Asia/Tokyo")
        page.get_by_label("Time zone").fill("")
        page.get_by_role("textbox", name="Crontab").fill("0 3 * * * true")
        with page.expect_navigation():
            page.get_by_role("button", name="Show the plan").click()
        expect(page.get_by_label("Time zone")).to_have_value("")


@pytest.mark.parametrize(("width", "scheme"), [(1280, "light"), (390, "dark")])
def test_no_demo_page_has_clipped_content(
    chromium: Browser, url: str, cluster: DemoCluster, width: int, scheme: str
) -> None:
    """No page of the demo cluster may have content that is cut off at the tested window sizes."""
    options = {"viewport": {"width": width, "height": 800}, "color_scheme": scheme, "bypass_csp": True}
    with signed_in(chromium, url, **options) as page:
        page.route("**/frame.js", lambda route: route.abort())  # it would replace parts while axe reads them
        for name, path in pages(cluster).items():
            assert page.goto(path).status == (404 if name == "not-found" else 200), name
            if name == "jobs":
                page.get_by_role("checkbox", name="speedtest").check()
            # The accessibility checker axe is slow, so here it checks only the pages whose colours depend on the data.
            # test_page.py runs it on the other pages.
            assert problems(page, axe=name in {"overview", "jobs"}) == [], name
