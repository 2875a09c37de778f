"""Common user tasks in the web UI of a real agent, with and without JavaScript."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, Route, expect

from tests.browser.conftest import WAIT_MS, link
from tests.integration.agent.real_agent import RealAgent, until_there

pytestmark = pytest.mark.browser

PAGES = (
    *("/ui/", "/ui/jobs", "/ui/jobs/bad", "/ui/jobs/bad/edit", "/ui/new", "/ui/history", "/ui/agents", "/ui/login"),
    *("/ui/settings", "/ui/receivers/ops", "/ui/receivers/owner", "/ui/calendars", "/ui/nothing", "/ui/import"),
    *("/ui/audit", "/ui/changes"),
)


def wait_for_text(page: Page, text: str) -> None:
    """Waits until the page shows a text. Without JavaScript it reloads the page, because the automatic refresh needs a
    browser window."""
    for _ in range(40):
        if page.get_by_text(text).count():
            return
        page.wait_for_timeout(500)
        if page.locator("noscript").count():
            page.reload()
    raise AssertionError(f"{text!r} never came: {page.locator('main').inner_text()}")


def test_a_user_opens_the_output_of_a_failed_job_and_runs_it_again(page: Page) -> None:
    expect(page.get_by_role("heading", level=1)).to_have_text("A job needs attention.")
    expect(page.locator(".need pre")).to_have_text("copying <script>alert(1)</script><img src=x onerror=alert(2)>")
    page.get_by_role("link", name="View output").click()
    expect(page.locator(".log li:last-child")).to_contain_text("<script>alert(1)</script>")
    before = page.url
    page.get_by_role("button", name="Run again").click()
    expect(page).not_to_have_url(before)
    wait_for_text(page, "exit code 3")


def test_a_user_starts_a_job_watches_its_output_and_kills_it(page: Page, with_script: bool) -> None:
    page.get_by_role("link", name="Jobs", exact=True).click()
    page.get_by_role("link", name="long").click()
    page.get_by_role("button", name="Run now").click()
    wait_for_text(page, "step")
    expect(page.locator(".log .f2").first).to_have_text("step")
    if with_script:
        page.locator("#L20").wait_for(timeout=WAIT_MS)  # without a click or a reload
    page.get_by_role("button", name="Kill").click()
    page.get_by_role("button", name="Kill run").click()
    wait_for_text(page, "Killed ")


@pytest.mark.parametrize("page", [True], ids=["script"], indirect=True)
def test_a_clicked_link_still_opens_if_the_displayed_run_ends_meanwhile(
    page: Page, agent: RealAgent, tmp_path: Path
) -> None:
    """The page of a run reloads itself when the run ends. That reload must not cancel the loading of a link that the
    user has just clicked."""
    done = tmp_path / "done"
    agent.add("ending", f"echo begun; {until_there(done)}")
    page.goto(re.sub("/ui/.*", "/ui/jobs/ending", page.url))
    page.get_by_role("button", name="Run now").click()
    expect(page.locator(".log li")).to_have_text("begun", timeout=WAIT_MS)

    def respond_after_the_run_ends(route: Route) -> None:
        if not route.request.is_navigation_request():  # the next page refreshes itself from the same URL
            route.continue_()
            return
        done.touch()
        page.wait_for_timeout(2000)
        route.continue_()

    page.route("**/ui/jobs/ending", respond_after_the_run_ends)
    try:
        page.get_by_role("link", name="ending").click()
        expect(page.get_by_role("link", name="Edit")).to_be_visible()
    finally:
        page.unroute_all(behavior="wait")
        page.close()  # or the job's page refreshes itself, and gets 404
        agent.call("DELETE", "/v1/jobs/ending")


def test_a_user_disables_two_jobs_together_and_enables_each_again(page: Page) -> None:
    page.get_by_role("link", name="Jobs", exact=True).click()
    for name in ("good", "long"):
        page.get_by_role("checkbox", name=name).check()
    page.get_by_role("button", name="Disable").click()
    off = page.locator(".filters a", has_text="Disabled")
    expect(off).to_have_text("Disabled 2")
    off.click()
    for name in ("good", "long"):
        page.goto(re.sub("/ui/.*", f"/ui/jobs/{name}", page.url))
        page.locator("summary", has_text="More").click()
        page.get_by_role("button", name="Enable").click()
        expect(page.get_by_text("This job is disabled")).to_have_count(0)


def test_a_user_can_create_a_job_and_run_it_and_then_edit_it(page: Page, with_script: bool) -> None:
    """While editing, the user enters an invalid schedule. The form explains the error and keeps the other input. The
    saved edit appears in the audit log."""
    page.get_by_role("link", name="New job").click()
    page.wait_for_url("**/ui/new")  # its script has run
    page.wait_for_url("**/ui/new")
    preview = page.get_by_role("button", name="Preview")
    name = f"typed-{'with' if with_script else 'without'}-script"
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("textbox", name="Command", exact=True).fill("echo typed here")
    page.get_by_label("Schedule", exact=True).fill("30 2 * * *")
    if not with_script:
        preview.click()
    expect(page.locator("#preview")).to_contain_text("At 02:30")
    page.get_by_role("button", name="Save and run once").click()
    page.wait_for_url("**/ui/runs/**")
    wait_for_text(page, "typed here")
    page.get_by_role("link", name=name).click()
    page.get_by_role("link", name="Edit").click()
    page.wait_for_url("**/edit")
    page.get_by_label("Schedule", exact=True).fill("30 25 * * *")
    if with_script:
        expect(page.locator("#about-schedule")).to_contain_text("25")
    with page.expect_navigation():
        page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".caret")).to_have_text("30 25 * * *\n   ^")
    expect(page.get_by_role("textbox", name="Command", exact=True)).to_have_value("echo typed here")
    page.get_by_label("Schedule", exact=True).fill("30 5 * * *")
    if with_script:  # the button moves when the error disappears
        expect(page.locator("#preview")).to_contain_text("At 05:30", timeout=WAIT_MS)
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(name)
    expect(page.locator("dl")).to_contain_text("30 5 * * *")
    page.get_by_role("link", name="Settings").click()
    page.get_by_role("link", name="View the audit log").click()
    expect(page.locator(".audit li", has_text=f"changed the job {name}")).to_contain_text("30 2 * * * → 30 5 * * *")
    page.get_by_role("searchbox", name="Name").fill("bad")  # other tests may have moved it to the second page
    page.get_by_role("button", name="Filter").click()
    expect(page.locator(".audit li", has_text="added the job bad")).to_contain_text("<script>alert(1)</script>")


def test_a_user_imports_a_pasted_crontab(page: Page, agent: RealAgent) -> None:
    """The user reviews the import plan, names the job, and adds it as disabled."""
    page.get_by_role("link", name="Jobs", exact=True).click()
    page.get_by_role("link", name="Import").click()
    page.get_by_label("Crontab").fill("15 4 * * * /opt/tidy.sh\n30 25 * * * late")
    page.get_by_role("button", name="Show the plan").click()
    page.get_by_text("'25' cannot be the hour: use 0-23").wait_for()
    page.get_by_label("Job name for line 1").fill("pasted")
    page.get_by_role("button", name="Add 1 job as disabled").click()
    page.get_by_role("link", name="pasted").wait_for()
    job = agent.call("DELETE", "/v1/jobs/pasted")  # other tests count the disabled jobs
    assert (job["schedule"], job["command"], job["disabled"]) == ("15 4 * * *", "/opt/tidy.sh", True)


@pytest.mark.parametrize("page", [True], indirect=True, ids=["script"])
def test_form_input_survives_signing_in_again(page: Page, agent: RealAgent) -> None:
    """The session ends while the user is filling in the job form."""
    page.get_by_role("link", name="New job").click()
    page.get_by_label("Name", exact=True).fill("long-text")
    page.get_by_role("textbox", name="Command", exact=True).fill("one\ntwo")
    page.context.clear_cookies()
    page.get_by_label("Or enter a token").fill(agent.token, timeout=3 * WAIT_MS)  # the page finds out after some 17 s
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_label("Name", exact=True)).to_have_value("long-text")
    expect(page.get_by_role("textbox", name="Command", exact=True)).to_have_value("one\ntwo")


def test_a_user_who_signs_in_with_an_operator_token_sees_no_settings_link(page: Page, with_script: bool) -> None:
    page.get_by_role("link", name="Settings").click()
    name = "with-script" if with_script else "without-script"
    page.get_by_label("Token name").fill(name)
    page.get_by_label("Role").select_option("operator")
    page.get_by_role("button", name="Create token").click()
    secret = page.locator(".banner .type").inner_text()
    page.goto(re.sub("/ui/.*", "/ui/login", page.url))
    page.get_by_label("Or enter a token").fill(secret)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("link", name="Machines", exact=True)).to_be_visible()
    expect(page.get_by_role("link", name="Settings")).to_have_count(0)


def test_a_user_can_add_a_receiver_and_send_it_a_test_notification_and_remove_it(page: Page, with_script: bool) -> None:
    """The mail server is unreachable, and the result of the test notification says so."""
    page.get_by_role("link", name="Settings").click()
    name = "with-script" if with_script else "without-script"
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_label("Mail address or URL").fill("me.org")
    page.get_by_label("Mail server").fill("127.0.0.1:9")
    page.get_by_role("button", name="Add receiver").click()
    expect(page.locator("#about-to")).to_contain_text("is not an address")
    page.get_by_label("Mail address or URL").fill("me@example.org")
    page.get_by_role("button", name="Add receiver").click()
    page.get_by_role("button", name=f"Send test to {name}").click()
    expect(page.locator("tbody")).to_contain_text("no mail server is listening at 127.0.0.1:9")
    page.get_by_role("link", name="Settings", exact=True).first.click()
    page.get_by_role("button", name=f"Remove {name}").click()
    page.get_by_role("button", name="Remove").click()
    expect(page.get_by_role("link", name=name)).to_have_count(0)


def test_pages_require_a_sign_in_after_signing_out(page: Page) -> None:
    overview = page.url
    page.get_by_role("link", name="Jobs", exact=True).click()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("button", name="Sign in")).to_be_visible()
    page.goto(overview)
    expect(page.get_by_role("button", name="Sign in")).to_be_visible()


@pytest.mark.parametrize(
    ("scheme", "width"),
    [
        ("light", 1280),
        ("dark", 390),
        pytest.param("light", 390, marks=pytest.mark.named),
        pytest.param("dark", 1280, marks=pytest.mark.named),
    ],
)
def test_every_page_is_accessible_and_fits_the_window(
    agent: RealAgent, chromium: Browser, scheme: str, width: int
) -> None:
    """The accessibility checker axe finds no violation of contrast, labels or order, and no page scrolls sideways."""
    context = chromium.new_context(
        bypass_csp=True,  # axe is a script inside the page
        color_scheme="dark" if scheme == "dark" else "light",
        viewport={"width": width, "height": 900},
    )
    page = context.new_page()
    page.set_default_timeout(WAIT_MS)
    page.goto(link(agent.directory))
    run = page.get_by_role("link", name="View output").get_attribute("href")
    assert run
    for path in (*PAGES, run):
        page.goto(agent.url + path)
        if path == "/ui/import":
            page.get_by_label("Crontab").fill(f"A=1\n*/5 9-17 * * 1-5 {'long' * 40} +%F\n30 25 * * * x\n#@daily y")
            page.get_by_role("button", name="Show the plan").click()
            page.wait_for_url("**#plan")
        found = Axe().run(page).response["violations"]
        assert [(one["id"], one["nodes"][0]["html"]) for one in found] == [], path
        assert page.evaluate("document.documentElement.scrollWidth") == width, path
    context.close()
