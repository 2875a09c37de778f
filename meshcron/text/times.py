"""Times as text: RFC 3339 instants to and from microseconds, durations as Go writes them."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from meshcron.domain.model import SECOND_US

NEVER = "0001-01-01T00:00:00Z"
"""The text for "never": Go's zero time, as in docs/reference/rest-api.md."""

LAST = "9999-12-31T23:59:59Z"
"""Later times are shown as this time, because an RFC 3339 year has four digits."""

WALL_US_MAX = 253_402_300_799 * SECOND_US
"""LAST in microseconds."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_INSTANT = re.compile(
    r"(\d{4}-\d\d-\d\d)[Tt ](\d\d:\d\d(?::\d\d)?)((?<=:\d\d:\d\d)\.\d{1,9})?([Zz]|[+-]\d\d:\d\d)?", re.ASCII
)


@lru_cache(maxsize=256)  # many jobs share their next tick
def instant_text(wall_us: int) -> str:
    """An instant as RFC 3339 in UTC, with a fraction only where there is one; 0 and before = NEVER."""
    if wall_us <= 0:
        return NEVER
    if wall_us > WALL_US_MAX:
        return LAST
    return (_EPOCH + timedelta(microseconds=wall_us)).isoformat()[: -len("+00:00")] + "Z"


def instant_us(text: str) -> int:
    """The instant of an RFC 3339 text, 0 for NEVER. Without an offset it is UTC, and the seconds may be missing:
    `2026-12-20T10:00` is what the page of Dkron sends. Raises ValueError with what is wrong."""
    match = _INSTANT.fullmatch(text)
    if match is None:
        raise ValueError("is not a time like 2030-01-31T12:00:00Z")
    date, clock, fraction, offset = match.groups()
    if offset in (None, "Z", "z"):
        offset = "+00:00"
    try:
        moment = datetime.fromisoformat(f"{date}T{clock}{offset}")
    except ValueError:
        raise ValueError("is not a time: there is no such day, hour or offset") from None
    if moment.year == 1:
        return 0
    microseconds = int(((fraction or ".")[1:] + "000000")[:6])
    wall_us = (moment - _EPOCH) // timedelta(microseconds=1) + microseconds
    if not 0 <= wall_us <= WALL_US_MAX:
        raise ValueError("lies before 1970 or after 9999")
    return wall_us


def with_midnight(text: str, zone: str) -> str:
    """A date as the first instant of that day in a time zone. Any other text is returned unchanged."""
    if not re.fullmatch(r"\d{4}-\d\d-\d\d", text, re.ASCII):
        return text
    try:
        return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone or "UTC")).isoformat()
    except (ValueError, OSError, ZoneInfoNotFoundError):  # reported when the instant or the zone is checked
        return f"{text}T00:00:00Z"
