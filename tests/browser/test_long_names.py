"""The tables of Jobs and History show long names in full."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page

from meshcron.domain.constants import SECOND_US
from tests.browser.demo import DemoCluster
from tests.browser.screenshots import problems

pytestmark = pytest.mark.browser

LINES = """link => {
  const text = new Range(), cell = link.closest('td');
  text.selectNodeContents(link);
  return text.getBoundingClientRect().right > cell.getBoundingClientRect().right ? 'cut' : text.getClientRects().length;
}"""


@pytest.mark.parametrize("path", ["/ui/jobs", "/ui/history"])
def test_a_long_name_uses_the_free_room_and_wraps_beyond_it(phone: Page, cluster: DemoCluster, path: str) -> None:
    long, longest = "backup-customer-database-frankfurt-a", "w" * 64
    for name in (long, longest):
        cluster.add_job(name, schedule="0 3 * * *")
        cluster.add_execution(name, scheduled_wall_us=cluster.wall_us - SECOND_US)
    phone.goto(path)
    for width in (901, 1200, 1201, 1280):
        phone.set_viewport_size({"width": width, "height": 800})
        assert phone.get_by_role("link", name=longest).evaluate(LINES) != "cut"
        assert problems(phone, axe=False) == []
    assert phone.get_by_role("link", name=long).evaluate(LINES) == 1
