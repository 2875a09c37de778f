"""The hours of the day charts."""

from __future__ import annotations

from zoneinfo import ZoneInfo

import pytest

from meshcron.web.widgets import day
from meshcron.web.widgets.text import Times
from tests.unit.api.api_fake import NOW_US


@pytest.mark.parametrize("zone", ["UTC", "Asia/Kolkata", "Asia/Kathmandu", "Pacific/Chatham"])
def test_each_hour_has_a_line(zone: str) -> None:
    """The offset of a zone ends in :00, :30 or :45. The grid has 24 lines for the hours, and a line for now."""
    assert day.grid(Times(NOW_US, ZoneInfo(zone))).count("<line") == 24 + 1
