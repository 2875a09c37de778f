"""Finding and reverting a change in a browser, through a follower."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import overview
from tests.integration.mesh.real_cluster import three_voters

pytestmark = pytest.mark.browser

LINE_9 = "echo '<img src=x onerror=alert(1)>'"
SCRIPT = "\n".join(LINE_9 if number == 9 else f"echo {number} {'x' * 60}" for number in range(1, 21))


def test_an_edit_of_a_long_script_is_found_and_reverted_and_a_deleted_job_is_restored(chromium, tmp_path):
    with (
        three_voters(tmp_path) as cluster,
        overview(chromium, follower := cluster.followers[0], with_script=False) as page,
    ):
        follower.add("report", SCRIPT)
        before = follower.call("GET", "/v1/export")
        follower.call("PATCH", "/v1/jobs/report", {"command": SCRIPT.replace(LINE_9, "exit")})
        page.goto(f"{follower.url}/ui/audit")
        expect(page.locator("del, ins")).to_have_text([f"-{LINE_9}", "+exit"])
        page.goto(f"{follower.url}/ui/jobs/report")
        page.get_by_text("More", exact=True).click()
        page.get_by_role("link", name="Changes").click()
        expect(page.locator("del, ins")).to_have_text([f"-{LINE_9}", "+exit"])
        page.get_by_role("link", name="Revert").click()
        expect(page.locator("del, ins")).to_have_text(["-exit", f"+{LINE_9}"])
        page.get_by_role("button", name="Revert").click()
        page.wait_for_url("**/ui/jobs/report")
        assert follower.call("GET", "/v1/export") == before

        page.goto(f"{follower.url}/ui/jobs")
        follower.call("DELETE", "/v1/jobs/report")
        page.get_by_role("link", name="Recently deleted").click()
        page.get_by_role("link", name="Restore").click()
        expect(page.locator(".diff")).to_contain_text(LINE_9)
        page.get_by_role("button", name="Restore").click()
        page.wait_for_url("**/ui/jobs/report")
        assert follower.call("GET", "/v1/export") == [before[0] | {"disabled": True}]
