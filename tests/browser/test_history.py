"""The lists of runs on a phone."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from tests.browser.demo import DemoCluster
from tests.browser.screenshots import problems

pytestmark = pytest.mark.browser


@pytest.mark.parametrize("path", ["/ui/history?job=copy", "/ui/jobs/copy"])
def test_a_phone_shows_the_machine_and_the_message_of_a_run(phone: Page, cluster: DemoCluster, path: str) -> None:
    message = f"cannot open /srv/{'x' * 80}"
    cluster.add_job("copy")
    due_us = cluster.wall_us - SECOND_US
    cluster.add_execution("copy", Status.FAILED, agent="nas", output_tail=f"{message}\n", scheduled_wall_us=due_us)
    phone.goto(path)
    expect(phone.get_by_role("cell", name="nas", exact=True)).to_be_visible()
    expect(phone.get_by_role("cell", name=message)).to_be_visible()
    assert problems(phone, axe=False) == []
