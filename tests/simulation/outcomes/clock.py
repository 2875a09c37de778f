"""The clock of a story. A minute stands for a day, and the four minutes of a story cross midnight in the jobs' zone.

All times of a story are seconds since `START`.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

ZONE = "America/New_York"

START = datetime(2027, 1, 15, 23, 58, tzinfo=ZoneInfo(ZONE))

PERIOD = 60
"""The seconds between two scheduled times of a recurring job."""

PERIODS = 4
"""The number of scheduled times of a recurring job."""

MIDNIGHT = 2 * PERIOD

SPEEDUP = 4
"""In a cluster story, the waits that the manual gives in minutes are this many times shorter."""


def rfc3339(second: float) -> str:
    """Format a time with the offset of the jobs' zone, such as `2027-01-15T23:58:00-05:00`."""
    return (START + timedelta(seconds=second)).isoformat()


def as_typed(second: int, *, is_end: bool = False) -> str:
    """Format a time as a user writes it in a job. The first or last second of a day is only a date."""
    moment = START + timedelta(seconds=second)
    if second == (MIDNIGHT - 1 if is_end else MIDNIGHT):
        return f"{moment:%F}"
    return (f"{moment:%FT%T}", f"{moment:%FT%T%z}", f"{moment:%F %T}")[second % 3]


def from_rfc3339(text: str) -> int:
    return int((datetime.fromisoformat(text) - START).total_seconds())


def time_of_day(second: float) -> str:
    """Format a time as stories do, such as `23:58:00`."""
    return f"{START + timedelta(seconds=second):%H:%M:%S}"


def from_time_of_day(text: str) -> int:
    """Return the time with this reading that is nearest to the start."""
    hours, minutes, seconds = map(int, text.split(":"))
    offset = (hours - START.hour) * 3600 + (minutes - START.minute) * 60 + seconds
    return (offset + 43_200) % 86_400 - 43_200
