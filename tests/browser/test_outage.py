"""After an outage, a follower's Overview shows one card for each error, whose buttons work without JavaScript."""

from __future__ import annotations

import re
from collections import Counter
from itertools import product

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import overview
from tests.browser.screenshots import problems
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import RealCluster

pytestmark = pytest.mark.browser

ERROR = "connection to <b>db1</b> refused"
NAMES = [f"report-{number:02}" for number in range(40)]

RSYNC_ENDS = {
    12: "rsync error: error in rsync protocol data stream (code 12) at io.c(285) [sender=3.5.0]",
    255: "rsync error: unexplained error (code 255) at io.c(285) [sender=3.5.0]",
}
OUTPUTS = {
    "psql": 'psql: error: connection to server at "{host}", port 5432 failed: Connection refused\n'
    "\tIs the server running on that host and accepting TCP/IP connections?",
    "curl": "curl: (7) Failed to connect to {host} port 443 after {n} ms: Couldn't connect to server",
    "rsync": "ssh: connect to host {host} port 22: Connection refused\r\n"
    "rsync: connection unexpectedly closed (0 bytes received so far) [sender]\n{rsync_end}",
    "rsync-log": "2027/01/01 02:00:{n:02} [82{n}] rsync: [sender] failed to connect to {host} ({host}): "
    "Connection refused (111)\n2027/01/01 02:00:{n:02} [82{n}] sent 0 bytes  received 0 bytes  total size 0",
    "logging": "2027-01-01 02:00:{n:02},{n:03} ERROR [83{n}] cannot connect to {host}:5432: "
    "[Errno 111] Connection refused",
}
"""What these programs print for a closed port. rsync over ssh ends with either of two exit codes."""

DISK_FULL = "tar: /backup/home.tar: Cannot write: No space left on device"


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
    fail(NAMES[-1:], 1)  # the repeat of its parent would not resolve a failure for a later time
    fail(["backup", *NAMES[:-1]], 41)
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
        expect(page.get_by_role("status")).to_contain_text("Started ")
        wait_for(lambda: results() == {"failed": 41, "skipped": 1, "success": 40}, "one success of each job")

        repaired.unlink()
        fail(NAMES[1:4], 44)
        page.reload()
        submit(page, "Acknowledge all")
        expect(cards.locator("b")).to_have_text(["backup"])
        expect(page.get_by_role("status")).to_contain_text("Acknowledged 3 jobs")

    done = meshcron("acknowledge", "bakup", NAMES[0], "backup", "--data-dir", follower.directory)
    lines = ['Job "report-00" has no failed, missed or overdue run to acknowledge.', 'Acknowledged job "backup".']
    assert (done.returncode, done.stdout.splitlines(), "bakup" in done.stderr) == (3, lines, True)
    assert follower.call("GET", "/v1/stats/health")["others"] == {"acknowledged": 4, "new": 59}


def fail_with(agent, name, output, exit_code, directory):
    """Adds a job that prints `output` and fails, until that file is deleted."""
    (file := directory / f"{name}.txt").write_text(f"{output}\n")
    agent.add(name, f"test ! -e {file} || {{ cat {file}; exit {exit_code}; }}", tags={"meshcron.host": "web1"})
    agent.call("POST", f"/v1/jobs/{name}/run?wait=20")


def test_a_full_disk_is_one_click_away_in_an_outage_of_ten_kinds(chromium, follower, tmp_path):
    fail_with(follower, "home-backup", f"{DISK_FULL}\ntar: Error is not recoverable: exiting now", 2, tmp_path)
    kinds = []
    for program, host in product(OUTPUTS, ("10.0.0.1", "10.0.0.2")):
        kinds.append([f"{program}-{host[-1]}-{n}" for n in range(4)])
        for n, name in enumerate(kinds[-1]):
            code = {"psql": 2, "curl": 7, "rsync": (12, 255)[n % 2], "rsync-log": 10, "logging": 1}[program]
            output = OUTPUTS[program].format(host=host, n=n * 19, rsync_end=RSYNC_ENDS.get(code))
            fail_with(follower, name, output, code, tmp_path)

    def groups():
        return [one["jobs"] for one in follower.call("GET", "/v1/stats/health")["groups"]]

    wait_for(lambda: groups() == sorted(kinds), "ten groups of four jobs")
    with overview(chromium, follower, with_script=False) as page:
        for width in (1280, 390):
            page.set_viewport_size({"width": width, "height": 800})
            page.goto(f"{follower.url}/ui/")
            expect(page.locator(".need > p:first-child")).to_have_text([*["4 jobs failed:"] * 10, "1 more"])
            assert problems(page, axe=False) == []
            page.get_by_role("link", name="1 more").click()
            expect(page.get_by_text(DISK_FULL)).to_be_in_viewport(ratio=1)
            expect(page.locator(".errors pre")).to_have_count(41)
            page.get_by_role("checkbox", name="home-backup").check()
            assert problems(page, axe=False) == []

        (tmp_path / "home-backup.txt").unlink()
        submit(page, "Run again")
        submit(page, "Run 1 job")
        expect(page.get_by_role("status").first).to_contain_text("Started home-backup")
        wait_for(lambda: follower.call("GET", "/v1/stats/health")["ok"] == 1, "the success of the backup")
        for name in kinds[0][:3]:
            page.get_by_role("checkbox", name=name).check()
        submit(page, "Acknowledge")
        expect(page.get_by_role("status").first).to_contain_text("Acknowledged 3 jobs")

        page.goto(f"{follower.url}/ui/")
        alone = page.locator(".need", has=page.locator("b.name"))
        expect(alone.get_by_role("button")).to_have_text([re.compile("^Run again as of"), "Acknowledge"])
        alone.get_by_role("button", name="Acknowledge").click()
        expect(page.get_by_role("status")).to_contain_text(f"Acknowledged {kinds[0][3]}")
    assert follower.call("GET", "/v1/stats/health")["others"] == {"failed": 36, "acknowledged": 4}
    assert len(follower.call("GET", "/v1/history?_end=1000")) == 42


def submit(page, label):
    """Presses a button, and Continue if a busy machine needs several requests."""
    button = page.get_by_role("button", name=label)
    while True:
        with page.expect_navigation():
            button.click()
        button = page.get_by_role("button", name="Continue with")
        if not button.count():
            return
