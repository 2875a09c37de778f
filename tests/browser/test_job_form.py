"""The job form in a phone-sized browser."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from meshcron.domain.model import Limits
from tests.browser.demo import DemoCluster
from tests.browser.screenshots import problems

pytestmark = pytest.mark.browser


def test_create_a_job(phone: Page, cluster: DemoCluster) -> None:
    """The form proposes the browser's zone and requires "one or all". Checkboxes and the YAML stay in sync."""
    phone.goto("/ui/new")
    yaml = phone.get_by_role("textbox", name="YAML")
    expect(yaml).to_have_value("timezone: Asia/Tokyo\n")
    yaml.fill("name: new\nschedule: 0 3 * * *\ntimezone: Asia/Tokyo\ncommand: date\nephemeral: true")
    expect(phone.locator("summary", has_text="Scheduling")).to_contain_text("Ephemeral")
    phone.get_by_role("button", name="Create job").click()
    machines = phone.get_by_label("Run on one machine or all?")
    expect(machines).to_be_focused()
    machines.select_option(label="One machine")
    phone.get_by_text("Environment", exact=True).click()
    phone.get_by_label("Use a shell").uncheck()
    expect(yaml).to_have_value(
        "name: new\nschedule: 0 3 * * *\ntimezone: Asia/Tokyo\ncommand: date\n"
        "tags:\n  meshcron.os: linux:1\nshell: false\nephemeral: true\n"
    )
    phone.get_by_role("button", name="Create job").click()
    phone.wait_for_url("**/ui/jobs/new")
    job = cluster.views["new"].job
    assert (job.timezone, job.tags, job.shell, job.ephemeral) == ("Asia/Tokyo", {"meshcron.os": "linux:1"}, False, True)


def test_edit_one_field(phone: Page, cluster: DemoCluster) -> None:
    """A browser normalizes line ends, and the job has no time zone. Only the edited field changes."""
    env = {"A": " x ", "B": "1\n2"}
    cluster.add_job("a", schedule="0 3 */2 * 1", command="\n a\r\n", payload="\nx\r\n", env=env, disabled=True)
    job = cluster.views["a"].job
    phone.goto("/ui/jobs/a/edit")
    phone.get_by_text("Timeout and limits").click()
    phone.get_by_label("Memory limit").fill("512MiB")
    expect(phone.locator("summary", has_text="Timeout and limits")).to_contain_text("Memory limit")
    phone.get_by_role("button", name="Save", exact=True).click()
    phone.wait_for_url("**/ui/jobs/a")
    assert cluster.views["a"].job == replace(job, limits=Limits(memory_bytes=512 * 2**20))


def test_all_groups_are_accessible(phone: Page) -> None:
    """With every group of an http job open and an error shown, axe finds nothing and nothing is cut off."""
    phone.goto("/ui/new")
    phone.get_by_label("Action").select_option("http")
    expect(phone.get_by_role("textbox", name="Command", exact=True)).to_be_hidden()
    phone.locator("details.form-group").evaluate_all("groups => groups.forEach(group => group.open = true)")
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
def test_an_invalid_field_can_be_corrected(phone: Page, field: str, invalid: str, valid: str) -> None:
    """The preview has synced the YAML before the form is sent. The error is shown at the field, and only there."""
    phone.goto("/ui/new")
    phone.get_by_label("Run on one machine or all?").select_option(label="One machine")
    for name, value in {"name": "my-job", "schedule": "0 4 * * *", "command": "date", field: invalid}.items():
        phone.locator(f".editor [name={name}]").fill(value)
    expect(phone.locator(f"#about-{field}")).to_have_class("wrong")
    with phone.expect_navigation():
        phone.get_by_role("button", name="Create job").click()
    expect(phone.locator(".editor [aria-invalid=true]")).to_have_attribute("name", field)
    phone.locator(f".editor [name={field}]").fill(valid)
    phone.get_by_role("button", name="Create job").click()
    phone.wait_for_url("**/ui/jobs/my-job")
