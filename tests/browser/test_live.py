"""An open page shows changes as they happen, and makes few requests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, Request, expect

from tests.browser.conftest import WAIT_MS, link
from tests.integration.agent.real_agent import RealAgent, wait_for

pytestmark = pytest.mark.browser


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    """An agent on which nothing changes by itself. The shared agent has jobs with a schedule."""
    running = RealAgent(tmp_path / "data")
    running.start()
    running.add("manual", schedule="@manually")
    yield running
    running.stop()


@pytest.fixture
def page(agent: RealAgent, chromium: Browser) -> Iterator[Page]:
    """A new, blank browser page."""
    context = chromium.new_context()
    opened = context.new_page()
    opened.set_default_timeout(WAIT_MS)
    yield opened
    context.close()


def job_list(page: Page, agent: RealAgent) -> list[str]:
    """Opens the Jobs page. Returns a list that collects the paths which the page's script fetches."""
    fetched = list[str]()

    def note_request(request: Request) -> None:
        if request.resource_type == "fetch":
            fetched.append(request.url.removeprefix(agent.url))

    page.on("request", note_request)
    page.goto(f"{link(agent.directory)}jobs")
    return fetched


def test_an_open_page_makes_no_request_until_something_changes(page: Page, agent: RealAgent) -> None:
    """The agent announces changes on the event stream, so the page need not poll. It refreshes itself once when the
    stream opens. The test controls the page's clock, because a page also polls while its stream is slow to open."""
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    fetched = job_list(page, agent)
    wait_for(lambda: page.clock.run_for(1) or fetched)
    for _ in range(5):
        page.clock.run_for(2000)
        page.wait_for_timeout(1000)  # the agent sends its events once a second
    assert fetched == ["/ui/jobs"]
    page.clock.resume()
    agent.add("fresh")
    expect(page.get_by_role("link", name="fresh")).to_be_visible()
    assert set(fetched) == {"/ui/jobs"}
    agent.call("DELETE", "/v1/jobs/fresh")
    expect(page.get_by_role("link", name="fresh")).to_have_count(0)


def test_a_page_polls_if_the_event_stream_is_unavailable(page: Page, agent: RealAgent) -> None:
    """This happens behind a proxy that blocks streaming responses."""
    page.route("**/v1/events", lambda route: route.fulfill(status=503))
    fetched = job_list(page, agent)
    agent.add("fresh")
    expect(page.get_by_role("link", name="fresh")).to_be_visible()
    agent.call("DELETE", "/v1/jobs/fresh")
    expect(page.get_by_role("link", name="fresh")).to_have_count(0)
    assert fetched.count("/ui/jobs") >= 2


def test_the_open_page_of_a_deleted_job_shows_that_it_no_longer_exists(page, agent):
    """A job is deleted while its page is open, so the page's next request gets 404. The page must not report that as an
    agent that does not respond."""
    agent.add("short-lived")
    page.goto(link(agent.directory))
    page.goto(f"{agent.url}/ui/jobs/short-lived")
    expect(page.locator("[data-live]").first).to_have_text("Live")
    agent.call("DELETE", "/v1/jobs/short-lived")
    expect(page.locator(".no-contact")).to_contain_text("What it shows was deleted or renamed.")
    agent.add("short-lived")
    expect(page.locator(".no-contact")).to_be_hidden()


def fail(agent: RealAgent, *names: str, error: str = "") -> None:
    """Adds jobs, and lets each fail once. Without `error`, they form no group."""
    for name in names:
        agent.add(name, f"echo error: {error or name}; exit 1", schedule="@manually")
        agent.call("POST", f"/v1/jobs/{name}/run?wait=20")


def card(page: Page, text: str) -> Locator:
    return page.locator(".need", has_text=text)


def test_the_focus_stays_with_its_action_and_job_while_other_jobs_fail(page: Page, agent: RealAgent) -> None:
    fail(agent, "backup")
    page.goto(link(agent.directory))
    button = card(page, "backup").get_by_role("button", name="Run again")
    button.focus()
    fail(agent, "purge")
    expect(page.locator(".need b.name")).to_have_text(["purge", "backup"])
    expect(button).to_be_focused()

    agent.call("POST", "/v1/jobs/backup/run?wait=20")  # the button now repeats another run
    expect(page.locator(".need b.name")).to_have_text(["backup", "purge"])
    with page.expect_navigation():
        page.keyboard.press("Enter")
    assert page.url.endswith("?job=backup")
    assert len(agent.executions("purge")) == 1


def test_the_focus_stays_with_a_group_that_grows_and_moves(page: Page, agent: RealAgent) -> None:
    fail(agent, "a", "b", "c", error="refused")
    page.goto(link(agent.directory))
    button = card(page, "refused").get_by_role("button", name="Acknowledge all")
    button.focus()
    fail(agent, "d", error="refused")
    fail(agent, *"vwxyz", error="denied")
    expect(page.locator(".need b")).to_have_text(["5 jobs failed:", "4 jobs failed:"])
    expect(button).to_be_focused()


def test_the_focus_is_dropped_when_its_button_is_gone(page: Page, agent: RealAgent) -> None:
    fail(agent, "purge", "backup")
    page.goto(link(agent.directory))
    card(page, "backup").get_by_role("button", name="Run again").focus()
    agent.call("POST", "/v1/jobs/backup/seen")
    expect(page.locator(".need b.name")).to_have_text(["purge"])
    assert page.evaluate("document.activeElement.tagName") == "BODY"


def test_the_focus_stays_with_its_row_in_a_list(page: Page, agent: RealAgent) -> None:
    job_list(page, agent)
    page.get_by_role("link", name="manual").focus()
    agent.add("first", schedule="@manually")
    expect(page.locator("td.name a")).to_have_text(["first", "manual"])
    expect(page.get_by_role("link", name="manual")).to_be_focused()


@pytest.mark.parametrize("width", [1280, 390])
def test_cards_do_not_move_while_the_mouse_is_on_a_button(page: Page, agent: RealAgent, width: int) -> None:
    """In the narrow window, a fourth tile would start another row above the cards."""
    page.set_viewport_size({"width": width, "height": 800})
    fail(agent, "backup")
    agent.call("POST", "/v1/jobs/manual/run?wait=20")
    page.goto(link(agent.directory))
    button = card(page, "backup").get_by_role("button", name="Run again")
    button.hover()
    place = button.bounding_box()
    fail(agent, "seen")
    agent.call("POST", "/v1/jobs/seen/seen")
    fail(agent, "purge")
    expect(page.locator("[data-part=day]")).to_contain_text("purge")
    expect(page).to_have_title("(2) Overview · meshcron")
    assert (button.bounding_box(), page.locator(".need b.name").all_inner_texts()) == (place, ["backup"])
    page.mouse.move(0, 0)
    expect(page.locator(".need b.name")).to_have_text(["purge", "backup"])
    expect(page.locator(".tiles")).to_contain_text("1 acknowledged")
