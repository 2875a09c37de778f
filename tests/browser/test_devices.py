"""A remembered device, with a real agent."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.integration.agent.real_agent import RealAgent

pytestmark = pytest.mark.browser


def test_a_device_survives_a_restart_until_it_is_revoked(chromium: Browser, tmp_path: Path) -> None:
    """A phone signs in by a link. An admin, remembered through the sign-in page, revokes it."""
    agent = RealAgent(tmp_path / "data")
    agent.start()
    try:
        with chromium.new_context() as one, chromium.new_context() as other:
            phone, admin = one.new_page(), other.new_page()
            link = agent.call("POST", "/v1/login-links", {"role": "operator"})["path"]
            phone.goto(agent.url + link)
            phone.get_by_label("Name of this device").fill("<i>phone")
            phone.get_by_role("button", name="Remember this device").click()
            expect(phone.get_by_role("button", name="Sign out")).to_be_visible()
            agent.stop()
            agent.start()
            phone.goto(f"{agent.url}/ui/settings")
            expect(phone.get_by_role("heading", name="Permission denied")).to_be_visible()

            admin.goto(agent.url + link)
            expect(admin.get_by_role("alert")).to_contain_text("This link has been used")
            admin.goto(f"{agent.url}/ui/settings")
            admin.get_by_label("Or enter a token").fill(agent.token)
            admin.get_by_label("Remember this device").check()
            admin.get_by_role("button", name="Sign in").click()
            expect(admin.locator("#devices")).to_contain_text("(this device)")
            admin.get_by_role("button", name="Revoke <i>phone").click()
            admin.get_by_role("button", name="Revoke", exact=True).click()
            admin.get_by_role("button", name="Sign out").click()
            phone.reload()
            expect(phone.get_by_role("button", name="Sign in")).to_be_visible()
        actions = [change["action"] for change in agent.call("GET", "/v1/audit")]
        assert actions == ["device.delete"] * 2 + ["device.create"] * 2
    finally:
        agent.stop()
