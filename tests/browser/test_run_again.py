"""**Run again** repeats a run's time, variables and machines. Real jobs print what they get."""

from __future__ import annotations

import re
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from meshcron.domain.model import Status
from meshcron.formats.api_constants import UNIX_USER
from meshcron.service.timeline import OPEN
from tests import shared_clock
from tests.browser.conftest import overview
from tests.browser.screenshots import problems
from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.mesh.real_cluster import RealCluster

pytestmark = pytest.mark.browser

DAY = 86400
DRY_RUN = {"env": {"DRY_RUN": "1"}, "agents": ["web1"]}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The leader of the machines `server` and `web1`."""
    cluster = RealCluster(tmp_path_factory.mktemp("again"), ["server", "web1"])
    cluster["server"].module = "tests.soon_raised"
    cluster["web1"].flags += ("--voter", "never")
    try:
        cluster.start(voters=1)
        yield cluster["server"]
    finally:
        cluster.close()


@pytest.fixture
def page(chromium, server):
    with overview(chromium, server, with_script=False) as opened:
        yield opened


def start(agent, name, body=None):
    return agent.client("POST", f"/v1/jobs/{name}/{'run-on' if body else 'run'}", body).headers["X-Meshcron-Run"]


def ended(agent, name, count=1):
    """Waits until this many executions of a job have ended, and returns the last of them."""

    def found():
        return [one for one in agent.executions(name) if one["status"] not in OPEN][count - 1 :]

    return wait_for(found, f"{count} results of {name}")[0]


def press(agent, button):
    """Presses a button that starts a run. Returns the machine, status and output of each execution."""
    with button.page.expect_navigation():
        button.click()
    run_id = re.search(r"/ui/runs/([\w-]+)\?job=", button.page.url)[1]
    agent.call("GET", f"/v1/runs/{run_id}/result?wait=20")
    found = agent.call("GET", f"/v1/runs/{run_id}")
    return sorted((one["node_name"], one["status"], one["output"].strip()) for one in found)


def button(within, name="Run again"):
    return within.get_by_role("button", name=name)


def card(page, agent, name):
    """A job's entry on the Overview, in a new tab: the page of a run reloads itself, which can abort `goto`."""
    tab = page.context.new_page()
    tab.goto(f"{agent.url}/ui/")
    return tab.locator(".need", has=tab.locator("b.name", has_text=name))


def test_the_overview_repeats_a_failed_dry_run_on_its_machine(page, server):
    server.add("purge", 'echo "dry=$DRY_RUN"; exit 3')
    start(server, "purge", DRY_RUN)
    ended(server, "purge")
    assert press(server, button(card(page, server, "purge"))) == [("web1", "failed", "dry=1")]
    everywhere = [("server", "failed", "dry="), ("web1", "failed", "dry=")]
    page.goto(f"{server.url}/ui/jobs/purge")
    assert press(server, button(page, "Run now")) == everywhere


def test_a_run_and_its_rerun_each_name_who_started_them(page, server):
    server.add("attributed", "true")
    first = server.client("POST", "/v1/jobs/attributed/run", headers={UNIX_USER: "anna"}).headers["X-Meshcron-Run"]
    server.call("GET", f"/v1/runs/{first}/result?wait=20")
    second = server.client("POST", f"/v1/runs/{first}/rerun", headers={UNIX_USER: "ben"}).headers["X-Meshcron-Run"]
    server.call("GET", f"/v1/runs/{second}/result?wait=20")
    for run_id, user in ((first, "anna"), (second, "ben")):
        page.goto(f"{server.url}/ui/runs/{run_id}")
        fact = page.locator(".facts div", has_text="Started by")
        expect(fact).to_contain_text(f"{user} with the local token (user name not verified)")
    server.call("DELETE", "/v1/jobs/attributed")


def test_a_dry_run_that_was_cancelled_while_it_waited_stays_a_dry_run(page, server, tmp_path):
    server.add("holder", until_there(tmp_path / "done"), lock="db", tags={"meshcron.host": "server"})
    server.add("migrate", 'echo "dry=$DRY_RUN"', lock="db")
    start(server, "holder")
    run_id = start(server, "migrate", DRY_RUN)
    server.call("POST", f"/v1/runs/{run_id}/kill")
    (tmp_path / "done").touch()
    assert (ended(server, "holder")["status"], ended(server, "migrate")["status"]) == ("success", "skipped")
    page.goto(f"{server.url}/ui/runs/{run_id}")
    assert press(server, button(page)) == [("web1", "success", "dry=1")]


@pytest.mark.parametrize("cause", ["failure", "cancellation"])
def test_a_skipped_child_is_repeated_with_the_machine_and_the_variables_of_its_parent(page, server, cause):
    """Its parent fails, or it is cancelled while it waits for the end of a pause."""
    parent, child = f"dump-{cause}", f"upload-{cause}"
    server.add(parent, f"test {cause} != failure", tags={"meshcron.host": "web1"})
    server.add(child, "echo $MESHCRON_PARENT $MESHCRON_PARENT_RUN", parent_job=parent, on_parent=True)
    if cause == "cancellation":
        server.call("POST", "/v1/pause", {"jobs": [child]})
    parent_run = start(server, parent)
    run_id = wait_for(lambda: server.executions(child), "the record of the child")[0]["run_id"]
    if cause == "cancellation":
        server.call("POST", f"/v1/runs/{run_id}/kill")
    assert ended(server, child)["status"] == "skipped"
    page.goto(f"{server.url}/ui/runs/{run_id}")
    assert press(server, button(page)) == [("web1", "success", f"{parent} {parent_run}")]


def test_an_old_record_without_its_variables_is_refused_and_offers_a_new_run(phone, cluster):
    cluster.add_job("purge")
    old = cluster.add_execution("purge", Status.SKIPPED, trigger="manual", agent="", node_id="")
    phone.goto(f"/ui/runs/{old.run_id}")
    button(phone).click()
    expect(phone.locator("main .notice")).to_contain_text("its record lacks its variables")
    assert (cluster.commands, button(phone).count(), problems(phone)) == ([], 0, [])
    with phone.expect_navigation():
        button(phone, "Run now").click()
    assert [(one.name, one.env, one.on) for one, _ in cluster.commands] == [("purge", None, ())]


def test_the_buttons_leave_room_for_the_failure_in_a_narrow_window(phone):
    phone.set_viewport_size({"width": 920, "height": 800})
    phone.goto("/ui/")
    assert phone.locator(".need > p").first.bounding_box()["width"] > 300


class Export:
    """A scheduled job that prints its time, and fails until it is repaired. Its agent's clock jumps to each run."""

    def __init__(self, directory):
        self.clock, self.repaired = shared_clock.SharedClock(directory / "clock"), directory / "repaired"
        self.agent = RealAgent(directory / "data")
        self.agent.module = shared_clock.MODULE
        self.midnight = (self.clock.now() // DAY + 1) * DAY
        self.clock.jump_to(self.midnight + 1)

    def fail(self, schedule, seconds, **fields):
        """Returns the failed executions at these seconds after midnight."""
        self.agent.add("export", f"echo $MESHCRON_SCHEDULED_AT; test -e {self.repaired}", schedule, **fields)
        failures = []
        for count, second in enumerate(seconds, 1):
            self.clock.jump_to(self.midnight + second)
            failures.append(ended(self.agent, "export", count))
        self.clock.jump_to(self.clock.now() + 60)
        self.repaired.touch()
        assert self.health == ("failed", True)
        return failures

    def time(self, second):
        return datetime.fromtimestamp(self.midnight + second, UTC)

    def success(self, second):
        return [("one", "success", f"{self.time(second):%FT%TZ}")]

    @property
    def health(self):
        health = self.agent.call("GET", "/v1/jobs/export")["health"]
        return health["status"], health["needs_attention"]


@pytest.fixture
def export(tmp_path):
    made = Export(tmp_path)
    try:
        made.agent.start(TZ="UTC", **{shared_clock.VARIABLE: str(made.clock.file)})
        yield made
    finally:
        made.agent.kill()


def test_an_earlier_day_is_exported_after_a_question_and_does_not_clear_a_later_failure(chromium, export):
    agent, (first, _) = export.agent, export.fail("@daily", [DAY, 2 * DAY])
    day = f"{export.time(DAY):%a %-d %b}"
    with overview(chromium, agent) as page:
        page.goto(f"{agent.url}/ui/runs/{first['run_id']}")
        button(page, f"Run again as of {day}").click()
        expect(page.get_by_role("heading", level=1)).to_contain_text(f"Run export again as of {day}")
        assert len(agent.executions("export")) == 2
        assert press(agent, button(page, "Start backfill")) == export.success(DAY)
        expect(page.locator(".lead")).to_contain_text(f"Backfill as of {day}")
        assert export.health == ("failed", True)
        assert press(agent, button(card(page, agent, "export"))) == export.success(2 * DAY)
        assert export.health == ("ok", False)


def test_a_backup_that_succeeded_is_overwritten_only_after_a_question(page, server, tmp_path):
    data, backups = tmp_path / "data", tmp_path / "backups"
    data.write_text("good")
    backups.mkdir()
    server.add("backup", f'cp {data} "{backups}/$MESHCRON_SCHEDULED_AT"', tags={"meshcron.host": "web1"})
    run_id = start(server, "backup")
    ended(server, "backup")
    data.write_text("damaged")
    page.goto(f"{server.url}/ui/runs/{run_id}")
    button(page).click()
    expect(page.locator("main")).to_contain_text("The job has already succeeded for this time on web1.")
    assert [one.read_text() for one in backups.iterdir()] == ["good"]
    assert press(server, button(page)) == [("web1", "success", "")]
    assert [one.read_text() for one in backups.iterdir()] == ["damaged"]


@pytest.mark.parametrize(("fields", "now"), [({}, 660), ({"pause_after": 2}, 1300)], ids=["scheduled", "paused"])
def test_repeating_the_newest_failure_of_a_frequent_job_clears_it(chromium, export, fields, now):
    """The job that `pause_after` has stopped skips two later times."""
    export.fail("*/5 * * * *", [300, 600], **fields)
    export.clock.jump_to(export.midnight + now)
    with overview(chromium, export.agent) as page:
        failure = card(page, export.agent, "export")
        expect(button(failure, "Resume")).to_have_count(len(fields))
        assert press(export.agent, button(failure, "Run again as of 00:10")) == export.success(600)
        expect(card(page, export.agent, "export")).to_have_count(0)
    if fields:
        assert export.health == ("paused", False)
        export.agent.call("POST", "/v1/unpause", {"jobs": ["export"]})
    assert export.health == ("ok", False)
