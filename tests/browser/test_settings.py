"""The Settings page in a phone-sized browser."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

pytestmark = pytest.mark.browser


def test_the_settings_page_warns_of_a_receiver_with_unencrypted_credentials(phone: Page) -> None:
    phone.goto("/ui/settings")
    expect(phone.get_by_text("credentials are still stored unencrypted").first).to_be_visible()
