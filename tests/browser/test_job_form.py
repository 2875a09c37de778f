"""The job form in a phone-sized browser."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import Browser, Page, expect

from meshcron.domain.model import Limits
from tests.browser.conftest import overview
from tests.browser.demo import LEADER, DemoCluster, served, signed_in
from tests.browser.screenshots import problems
from tests.integration.agent.real_agent import RealAgent

pytestmark = pytest.mark.browser


def open_all(page: Page) -> None:
    page.locator(".editor details").evaluate_all("groups => groups.forEach(group => group.open = true)")


def switch(page: Page, button: str) -> None:
    with page.expect_navigation():
        page.get_by_role("button", name=button).click()


@pytest.mark.parametrize("with_script", [True, False])
def test_a_nightly_job_is_created_with_four_form_fields_and_one_button(
    chromium: Browser, cluster: DemoCluster, with_script: bool
) -> None:
    """The user enters a name, a schedule preset, a machine and a command. The preset fills in the schedule. On a phone,
    the `Create job` button is visible without scrolling."""
    options = {"viewport": {"width": 390, "height": 800}, "java_script_enabled": with_script}
    with served(cluster) as url, signed_in(chromium, url, **options) as page:
        page.goto("/ui/new")
        inputs = page.locator(".editor :is(input, select, textarea):visible").all()
        assert [one.get_attribute("name") for one in inputs] == ["name", "preset", "schedule", "where", "command"]
        create = page.get_by_role("button", name="Create job")
        expect(create).to_be_in_viewport(ratio=1)
        page.get_by_label("Name", exact=True).fill("nightly")
        page.get_by_label("Schedule preset").select_option(label="Every night at 03:00")
        page.get_by_role("combobox", name="Where").select_option(label="nas")
        page.get_by_role("textbox", name="Command", exact=True).fill("date")
        create.click()
        page.wait_for_url("**/ui/jobs/nightly")
    job = cluster.views["nightly"].job
    assert (job.schedule, job.tags, job.command) == ("0 3 * * *", {"meshcron.host": "nas"}, "date")


def test_container_and_parent_choices_in_the_job_form_carry_over_to_the_yaml_and_back(
    phone: Page, cluster: DemoCluster
) -> None:
    cluster.add_job("a")
    phone.goto("/ui/jobs/a/edit")
    open_all(phone)
    where, yaml = phone.get_by_role("combobox", name="Where"), phone.get_by_role("textbox", name="YAML")
    where.select_option(label="Find containers…")
    expect(phone.locator("#about-where")).to_contain_text("Found 1 container.")
    where.select_option(label=f"Container shop/db on {LEADER}")
    phone.get_by_role("checkbox", name="restic-backup").check()
    expect(phone.locator("#derived-yaml")).to_have_text(re.compile(r"- restic-backup.*container: shop/db", re.DOTALL))
    switch(phone, "Edit as YAML")
    yaml.fill(yaml.input_value().replace("- restic-backup", "- apt-upgrade"))
    switch(phone, "Edit in the form")
    open_all(phone)
    expect(phone.get_by_role("checkbox", name="apt-upgrade")).to_be_checked()
    phone.get_by_role("checkbox", name="transcode").check()
    phone.get_by_role("button", name="Save", exact=True).click()
    phone.wait_for_url("**/ui/jobs/a?saved=1")
    job = cluster.views["a"].job
    assert (job.parent_jobs, job.container, job.tags) == (
        ("apt-upgrade", "transcode"),
        "shop/db",
        {"meshcron.host": LEADER},
    )


@pytest.mark.parametrize("with_script", [True, False])
def test_a_job_can_be_created_with_yaml_and_form_controls(
    chromium: Browser, cluster: DemoCluster, with_script: bool
) -> None:
    """The script proposes the browser's time zone. The form requires a choice of machines."""
    options = {"timezone_id": "Asia/Tokyo", "java_script_enabled": with_script}
    with served(cluster) as url, signed_in(chromium, url, **options) as page:
        page.goto("/ui/new")
        switch(page, "Edit as YAML")
        yaml = page.get_by_role("textbox", name="YAML")
        expect(yaml).to_have_value("timezone: Asia/Tokyo\n" if with_script else "")
        expect(page.get_by_label("Name", exact=True)).to_be_hidden()
        yaml.fill("name: new\nschedule: 0 3 * * *\ntimezone: Asia/Tokyo\ncommand: date\nephemeral: true")
        switch(page, "Create job")
        expect(page.locator("summary", has_text="More options")).to_contain_text("Ephemeral")
        expect(page.locator("#about-where")).to_have_text("Choose where the job runs.")
        page.locator("[name=where]").select_option(label="Any one machine")
        page.get_by_text("More options").click()
        page.get_by_text("Environment", exact=True).click()
        page.get_by_label("Use a shell").uncheck()
        switch(page, "Edit as YAML")
        expect(yaml).to_have_value(
            "name: new\nschedule: 0 3 * * *\ntimezone: Asia/Tokyo\ncommand: date\n"
            "tags:\n  meshcron.os: linux:1\nshell: false\nephemeral: true\n"
        )
        page.get_by_role("button", name="Create job").click()
        page.wait_for_url("**/ui/jobs/new")
    job = cluster.views["new"].job
    assert (job.timezone, job.tags, job.shell, job.ephemeral) == ("Asia/Tokyo", {"meshcron.os": "linux:1"}, False, True)


def test_a_job_runs_from_its_first_to_its_last_day_in_its_own_zone_on_the_only_machine(chromium, tmp_path):
    agent = RealAgent(tmp_path / "data", "--name", "nas")
    agent.start()
    try:
        with overview(chromium, agent) as page:
            page.goto(f"{agent.url}/ui/new")
            open_all(page)
            typed = {"name": "fair", "schedule": "0 21 * * *", "command": "date", "starts_at": "2040-02-01"}
            for name, text in (typed | {"expires_at": "2040-02-03", "timezone": "America/New_York"}).items():
                page.locator(f".editor [name={name}]").fill(text)
            expect(page.locator("ol.next li")).to_have_text([re.compile(rf"21:00\s+\w+ {day} Feb") for day in "123"])
            page.get_by_role("button", name="Create job").click()
            page.wait_for_url("**/ui/jobs/fair")
        job = agent.call("GET", "/v1/jobs/fair")
        assert (job["next"], job["expires_at"]) == ("2040-02-02T02:00:00Z", "2040-02-04T04:59:59Z")
        assert job["tags"] == {"meshcron.host": "nas"}
    finally:
        agent.stop()


def test_editing_one_field_in_a_browser_changes_no_other_field(phone: Page, cluster: DemoCluster) -> None:
    """A browser normalizes line endings and has its own time zone. Neither may change the stored job."""
    env = {"A": " x ", "B": "1\n2"}
    cluster.add_job("a", schedule="0 3 */2 * 1", command="\n a\r\n", payload="\nx\r\n", env=env, disabled=True)
    job = cluster.views["a"].job
    phone.goto("/ui/jobs/a/edit")
    phone.get_by_text("More options").click()
    phone.get_by_text("Timeout and limits").click()
    phone.get_by_label("Memory limit").fill("512MiB")
    expect(phone.locator("summary", has_text="Timeout and limits")).to_contain_text("Memory limit")
    phone.get_by_role("button", name="Save", exact=True).click()
    phone.wait_for_url("**/ui/jobs/a")
    assert cluster.views["a"].job == replace(job, limits=Limits(memory_bytes=512 * 2**20))


def test_all_sections_of_the_job_form_are_accessible(phone: Page) -> None:
    """The form of an HTTP job has all sections expanded, and shows an error. The accessibility checker axe finds no
    violation, and no content is cut off."""
    phone.goto("/ui/new")
    open_all(phone)
    phone.get_by_label("Action").select_option("http")
    expect(phone.get_by_role("textbox", name="Command", exact=True)).to_be_hidden()
    phone.get_by_label("Niceness").fill("20")
    expect(phone.locator("#about-nice")).to_contain_text("0 to 19")
    expect(phone.get_by_label("Niceness")).to_have_attribute("aria-invalid", "true")
    assert problems(phone) == []


@pytest.mark.parametrize(
    ("field", "invalid", "valid"),
    [
        ("name", "my job", "my-job"),
        ("schedule", "61 4 * * *", "1 4 * * *"),
        ("timezone", "Berlin", "Europe/Berlin"),
        ("tags", "role", "role=web"),
    ],
)
def test_an_invalid_field_in_the_job_form_can_be_corrected_and_submitted_again(
    phone: Page, field: str, invalid: str, valid: str
) -> None:
    """The user submits the form after the live preview has found an invalid value. Only the field with that value is
    marked as invalid, and correcting it is enough to create the job."""
    phone.goto("/ui/new")
    open_all(phone)
    phone.locator("[name=where]").select_option(label="Any one machine")
    for name, value in {"name": "my-job", "schedule": "0 4 * * *", "command": "date", field: invalid}.items():
        phone.locator(f".editor [name={name}]").fill(value)
    expect(phone.locator(f"#about-{field}")).to_have_class("wrong")
    with phone.expect_navigation():
        phone.get_by_role("button", name="Create job").click()
    expect(phone.locator(".editor [aria-invalid=true]")).to_have_attribute("name", field)
    phone.locator(f".editor [name={field}]").fill(valid)
    phone.get_by_role("button", name="Create job").click()
    phone.wait_for_url("**/ui/jobs/my-job*")


def test_the_filter_for_parents_keeps_checked_jobs_visible_and_saves_them(phone: Page, cluster: DemoCluster) -> None:
    for name in ("shop-export", "shop-import"):
        cluster.add_job(name)
    cluster.add_job("a", parent_jobs=("restic-backup",))
    phone.goto("/ui/jobs/a/edit")
    open_all(phone)
    group = phone.locator(".picks", has=phone.locator("#picks-parent_jobs"))
    search, shown = group.get_by_role("searchbox"), group.locator("label:visible")
    total = shown.count()
    search.fill("SHOP-")
    search.press("Enter")  # must not save the job
    expect(shown).to_have_text(["restic-backup", "shop-export", "shop-import"])
    expect(group.get_by_role("status")).to_contain_text(f"2 of {total} match.")
    group.get_by_label("shop-import").check()
    search.fill("no such job")
    expect(shown).to_have_text(["restic-backup", "shop-import"])
    search.fill("")
    expect(shown).to_have_count(total)
    search.fill("no such job")
    phone.get_by_role("button", name="Save", exact=True).click()
    phone.wait_for_url(re.compile(r"/ui/jobs/a(\?|$)"))
    assert cluster.views["a"].job.parent_jobs == ("restic-backup", "shop-import")


def test_the_command_box_grows_with_its_script_up_to_a_limit(phone: Page, cluster: DemoCluster) -> None:
    cluster.add_job("a", command="date\n" * 12)
    phone.goto("/ui/jobs/a/edit")
    box, fits = phone.get_by_role("textbox", name="Command", exact=True), "box => box.scrollHeight <= box.clientHeight"
    assert box.evaluate(fits)
    box.fill("date\n" * 15 + "echo a line that wraps; " * 8)
    assert box.evaluate(fits)
    box.fill("date\n" * 500)
    expect(box).to_have_attribute("rows", "30")
