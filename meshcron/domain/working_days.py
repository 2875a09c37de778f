"""Recognizes the days of the month `LW` and `1W` to `28W`, for code that does not parse schedules."""

from __future__ import annotations

import re

_ITEM = re.compile(r"[ \t,](?:[0-9]+|L)W[ \t,]", re.IGNORECASE)


def names_working_day(schedule: str) -> bool:
    """Whether a valid schedule has such an item. `LWED`, the last Wednesday, is none."""
    return bool(_ITEM.search(schedule))
