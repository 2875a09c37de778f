"""Parses the schedule forms without cron fields: nicknames such as `@daily`, the `@every` period and the `@at` time."""

from __future__ import annotations

from typing import Final

from meshcron.core.schedule.cron import CronToken
from meshcron.domain.constants import SECOND_US
from meshcron.text import times
from meshcron.text.durations import UNITS_NS, in_words, parts

NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
    "@minutely": "* * * * *",
}
"""The cron fields that each nickname stands for. The nicknames are those of crontab(5), and Dkron's @minutely."""

_DURATION_HINT: Final = "use a duration such as 90s, 5m, 1h30m or 1d"
_SECOND_NS: Final = 1_000_000_000

# The maximum period: a century, so that a time plus a period stays representable. robfig/cron allows 292 years.
PERIOD_SECONDS_MAX: Final = 36_525 * 86_400

_RFC3339_HINT: Final = "use RFC 3339 with an offset, such as 2030-01-31T18:00:00Z or 2030-01-31T18:00:00+01:00"


def read_period(token: CronToken) -> int:
    """Parse a Go duration (`1h30m`, `1.5h`, `90s`) into microseconds. Days (`1d`) are accepted too.

    Raises InvalidSchedule, also for less than 1 s, more than a century, or a fraction of a second.
    """
    total_ns = 0
    for part in parts(token.text):
        item = CronToken(part.text, token.column + part.at)
        if not part.digits:
            item.refuse("a number is missing in the duration", _DURATION_HINT)
        if part.unit not in UNITS_NS:
            item.refuse(f"{item.shown} has no valid unit", f"{_DURATION_HINT}; units: {', '.join(UNITS_NS)}")
        length_ns, rest = divmod(part.shares_ns(), part.scale)
        if rest:
            item.refuse(f"{item.shown} is not a whole number of nanoseconds", _DURATION_HINT)
        total_ns += length_ns
    return _whole_period_us(token, total_ns)


def _whole_period_us(token: CronToken, total_ns: int) -> int:
    if not token.text:
        token.refuse("the duration is missing", _DURATION_HINT)
    if total_ns < _SECOND_NS:
        token.refuse(f"{token.shown} is less than one second", _DURATION_HINT)
    if total_ns % _SECOND_NS:
        token.refuse(f"{token.shown} is not a whole number of seconds", _DURATION_HINT)
    if total_ns > PERIOD_SECONDS_MAX * _SECOND_NS:
        token.refuse(f"{token.shown} is more than a century", _DURATION_HINT)
    return total_ns // _SECOND_NS * SECOND_US


def read_instant(token: CronToken) -> int:
    """Parse an RFC 3339 time into Unix microseconds. Fractions of a second are rounded up, so that nothing runs early.

    Raises InvalidSchedule for anything else, including a time without an offset and a leap second.
    """
    try:
        found = times.parse(token.text)
    except times.OutOfRange as error:
        CronToken("", token.column + error.at).refuse(str(error), _RFC3339_HINT)
    if found is None:
        token.refuse(f"{token.shown!r} is not a time" if token.text else "the time is missing", _RFC3339_HINT)
    seconds = found.unix_seconds
    if found.fraction.strip("0"):  # round up
        seconds += 1
    return seconds * SECOND_US


def period_words(period_us: int) -> str:
    """Describe a period in English, such as `Every 1 hour 30 minutes`."""
    return f"Every {in_words(period_us)}"
