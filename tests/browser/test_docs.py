"""The API documentation at `/docs`, in a browser."""

from __future__ import annotations

from typing import Literal

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page

from tests.browser.conftest import WAIT_MS, link
from tests.integration.agent.real_agent import RealAgent

pytestmark = pytest.mark.browser


def test_clicking_an_operation_in_the_api_docs_shows_a_link_to_its_request_schema(page: Page, agent: RealAgent) -> None:
    """A user expands "Create a token", follows the link to the schema of the request body, and sees its fields."""
    # The `page` fixture fails the test if the documentation contacts another host.
    page.goto(f"{agent.url}/docs")
    page.get_by_text("Create a token").click()
    assert "Requires the role admin." in page.locator("details[open]").inner_text()
    page.get_by_role("link", name="TokenInput").click()
    page.locator("#TokenInput:target").wait_for()
    fields = set(page.locator(":target dt").all_inner_texts())
    assert fields == {"name", "role", "user", "jobs", "expires_at", "expires_in"}


@pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])
def test_the_docs_page_is_accessible_and_fits_the_window(
    agent: RealAgent, chromium: Browser, scheme: Literal["light", "dark"], width: int
) -> None:
    """With all operations expanded, the accessibility checker axe finds no violation, and the page does not scroll
    sideways."""
    with chromium.new_context(
        bypass_csp=True,  # axe is a script inside the page
        color_scheme=scheme,
        viewport={"width": width, "height": 900},
    ) as context:
        page = context.new_page()
        page.set_default_timeout(WAIT_MS)
        page.route("**/frame.js", lambda route: route.abort())  # it would renew the header while axe reads it
        page.goto(link(agent.directory))
        page.goto(f"{agent.url}/docs")
        assert page.locator("details").evaluate_all("all => all.map(one => one.open = true)")
        found = Axe().run(page).response["violations"]
        assert [(one["id"], one["nodes"][0]["html"]) for one in found] == []
        assert page.evaluate("document.documentElement.scrollWidth") == width
