"""After an outage, a follower's Overview shows one card for it, whose buttons work without JavaScript."""

from __future__ import annotations

from collections import Counter

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import overview
from tests.browser.screenshots import problems
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import RealCluster

pytestmark = pytest.mark.browser

ERROR = "connection to <b>db1</b> refused"
NAMES = [f"report-{number:02}" for number in range(40)]


@pytest.fixture
def follower(tmp_path):
    cluster = RealCluster(tmp_path, ["db1", "web1"])
    try:
        cluster.start(voters=1)
        yield cluster.followers[0]
    finally:
        cluster.close()


def test_forty_failures_with_one_error_are_one_card_and_run_again_together(chromium, follower, tmp_path):
    def results():
        return Counter(one["status"] for one in follower.call("GET", "/v1/history?_end=1000"))

    def fail(names, total):
        for name in names:
            follower.call("POST", f"/v1/jobs/{name}/run")
        wait_for(lambda: results()["failed"] == total, f"{total} failures")

    repaired, tags = tmp_path / "repaired", {"meshcron.host": "web1"}
    follower.add("backup", "echo No space left on device; exit 1", tags=tags)
    for name in [*NAMES, *(f"idle-{number}" for number in range(59))]:
        chain = {"parent_job": NAMES[0]} if name == NAMES[-1] else {}
        follower.add(name, f"test -e {repaired} || {{ echo '{ERROR}'; echo {name} ends; exit 1; }}", tags=tags, **chain)
    fail(["backup", *NAMES[:-1]], 40)
    fail(NAMES[-1:], 41)
    with overview(chromium, follower, with_script=False) as page:
        cards = page.locator(".need:has(.do)")
        for width in (1280, 390):
            page.set_viewport_size({"width": width, "height": 800})
            expect(cards).to_contain_text([f"40 jobs failed: {ERROR}", "No space left on device"])
            expect(cards.get_by_role("link", name=NAMES[5])).to_be_hidden()
            assert (page.locator(".need").count(), problems(page, axe=False)) == (2, [])
        cards.get_by_text("Jobs (40)").click()
        expect(cards.get_by_role("link", name=NAMES[5])).to_be_visible()

        repaired.touch()
        page.get_by_role("button", name="Run all again").click()
        expect(page.locator("main .notice")).to_have_text(
            "Left out (triggered by the success of a parent job): report-39"
        )
        assert problems(page, axe=False) == []
        submit(page, "Run 39 jobs")
        wait_for(lambda: results() == {"failed": 41, "skipped": 1, "success": 40}, "one success of each job")

        repaired.unlink()
        fail(NAMES[1:4], 44)
        page.reload()
        submit(page, "Acknowledge all")
        expect(cards.locator("b")).to_have_text(["backup"])

    done = meshcron("acknowledge", "bakup", NAMES[0], "backup", "--data-dir", follower.directory)
    lines = ['Job "report-00" has no failed, missed or overdue run to acknowledge.', 'Acknowledged job "backup".']
    assert (done.returncode, done.stdout.splitlines(), "bakup" in done.stderr) == (3, lines, True)
    assert follower.call("GET", "/v1/stats/health")["others"] == {"acknowledged": 4, "new": 59}


def submit(page, label):
    """Presses a button, and Continue if a busy machine needs several requests."""
    button = page.get_by_role("button", name=label)
    while True:
        with page.expect_navigation():
            button.click()
        button = page.get_by_role("button", name="Continue with")
        if not button.count():
            return
