"""Parses and formats durations. No other module does either.

The input syntax is Go's, extended by days: `1h30m`, `1.5s`, `20ms`, `2d`. `microseconds` parses a whole text. The
schedule parser uses `parts`, so that it can point at an invalid character.

For display, use `short`, or `rounded` for an age or a countdown. The other formats are interfaces and must not change:
`go_format` (the API), `compact` (piped output), `spaced` (stored reasons) and `in_words` (schedule descriptions).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from meshcron.domain.constants import INDEFINITE_US

NEVER: Final = "never"
"""The word for INDEFINITE_US, in the fields that accept it."""

UNITS_NS: Final = {
    "ns": 1,
    "us": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
    "d": 86_400_000_000_000,
}
"""Nanoseconds per unit."""

_MS_US, _SECOND_US, _MINUTE_US, _HOUR_US, _DAY_US = (UNITS_NS[unit] // 1000 for unit in ("ms", "s", "m", "h", "d"))

ALMOST_AN_HOUR_US: Final = _HOUR_US - _MINUTE_US // 2
"""From this duration on, minutes would round to 60."""

_LONG_HOURS: Final = 10
"""From this many hours on, `rounded` omits the minutes."""

_PART: Final = re.compile(r"([0-9]*)(?:\.([0-9]*))?([A-Za-z]*)")

# Nine digits are enough for any real duration. Six decimal places of a second give microseconds.
_TYPED: Final = re.compile(r"(?:(?:[0-9]{1,9}(?:\.[0-9]{0,6})?|\.[0-9]{1,6})(?:us|ms|s|m|h|d))+")
_MICRO: Final = str.maketrans({"\u00b5": "u", "\u03bc": "u"})
"""Replaces the micro sign and the Greek letter mu with "u". Go prints the first and parses both."""
_DENOMINATOR: Final = 10**6
"""A common denominator of all fractions that `_TYPED` accepts."""


class DurationPart(NamedTuple):
    """One number and its unit, as written in a duration. Either may be missing, and the unit may be unknown."""

    at: int
    """The offset of this part in the text."""
    text: str
    digits: str
    """The digits of the number, without the decimal point. Empty if the number is missing."""
    scale: int
    """The divisor of `digits`: 10 to the power of the number of decimal places."""
    unit: str

    def shares_ns(self) -> int:
        """The length in nanoseconds times `scale`, always an integer. Requires a number and a known unit."""
        return int(self.digits) * UNITS_NS[self.unit]


def parts(text: str) -> Iterator[DurationPart]:
    """Split a duration into its parts, stopping after the first part that has no number."""
    position = 0
    while position < len(text):
        match = _PART.match(text, position)
        assert match is not None  # the pattern also matches the empty string
        whole, fraction, unit = match.group(1), match.group(2) or "", match.group(3)
        yield DurationPart(position, match.group(), whole + fraction, 10 ** len(fraction), unit)
        if not whole + fraction:
            return
        position = match.end()


def microseconds(text: str) -> int | None:
    """Parse a duration such as `1h30m`, `.5h` or `+5s`, rounding down to microseconds. Returns None if invalid."""
    text = text.removeprefix("+").translate(_MICRO)
    if not _TYPED.fullmatch(text):
        return None
    shares = sum(part.shares_ns() * (_DENOMINATOR // part.scale) for part in parts(text))
    return shares // (_DENOMINATOR * UNITS_NS["us"])


def short(length_us: int) -> str:
    """Format a duration for pages, terminals and notifications: `20 ms`, `3.2 s`, `4 min 10 s`, `2 d 4 h`.

    The result is rounded to its two largest units. A negative duration counts as zero.
    """
    length_us = max(0, length_us)
    if (milliseconds := _nearest(length_us, _MS_US)) < 1000:
        return f"{milliseconds} ms"
    if (tenths := _nearest(length_us, _SECOND_US // 10)) < 100:
        return f"{tenths / 10:g} s"
    step_us = _SECOND_US if length_us < _HOUR_US else _MINUTE_US if length_us < _DAY_US else _HOUR_US
    counts = _split(_nearest(length_us, step_us) * step_us, _DAY_US, _HOUR_US, _MINUTE_US, _SECOND_US)
    return _joined(counts, ("d", "h", "min", "s"))


def rounded(length_us: int) -> str:
    """Format an age or a countdown with little precision: `850 ms`, `12 s`, `3 min`, `1 h 05 min`, `4 days`."""
    if length_us < _SECOND_US:
        return f"{length_us // _MS_US} ms"
    seconds = round(length_us / _SECOND_US)
    if seconds < 60:
        return f"{seconds} s"
    if length_us < ALMOST_AN_HOUR_US:
        return f"{round(seconds / 60)} min"
    if length_us < _DAY_US:
        hours, minutes = divmod(round(seconds / 60), 60)
        return f"{hours} h" if minutes == 0 or hours >= _LONG_HOURS else f"{hours} h {minutes:02d} min"
    days = round(seconds / 86400)
    return f"{days:,} {'day' if days == 1 else 'days'}"


@lru_cache(maxsize=256)  # most jobs keep the defaults
def go_format(length_us: int) -> str:
    """Format a duration exactly, as Go and the API do: `1h30m0s`, `1.5s`, `20ms`, `0s`. INDEFINITE_US is `never`."""
    if length_us == INDEFINITE_US:
        return NEVER
    if length_us < _SECOND_US:
        return "0s" if length_us == 0 else f"{length_us}us" if length_us % _MS_US else f"{length_us // _MS_US}ms"
    hours, minutes, whole, fraction = _split(length_us, _HOUR_US, _MINUTE_US, _SECOND_US, 1)
    seconds = f"{whole}.{fraction:06d}".rstrip("0") if fraction else str(whole)
    if hours:
        return f"{hours}h{minutes}m{seconds}s"
    return f"{minutes}m{seconds}s" if minutes else f"{seconds}s"


def typed_format(length_us: int) -> str:
    """Format a duration exactly, as users type it in files and forms: `2h`, `1h30m`, `1.5s`."""
    return re.sub(r"(?<=[hm])(0m)?0s$", "", go_format(length_us))


def compact(length_us: int) -> str:
    """Format a duration for piped output, cut to its two largest units: `350ms`, `1.5s`, `42s`, `3m 5s`, `2d 4h`."""
    if length_us < _SECOND_US:
        return f"{length_us // _MS_US}ms"
    if length_us < 10 * _SECOND_US and length_us % _SECOND_US >= _SECOND_US // 10:
        return f"{length_us / _SECOND_US:.1f}s"
    counts = _split(length_us + _SECOND_US // 2, _DAY_US, _HOUR_US, _MINUTE_US, _SECOND_US)
    first = next(index for index, count in enumerate(counts) if count)
    return _joined(counts[first : first + 2], "dhms"[first:], gap="")


def spaced(length_us: int) -> str:
    """Format a duration for a stored reason, exact to the millisecond: `12 h`, `1 h 30 min`, `90 ms`, `0 s`."""
    return _joined(_split(length_us, _HOUR_US, _MINUTE_US, _SECOND_US, _MS_US), ("h", "min", "s", "ms")) or "0 s"


def in_words(length_us: int) -> str:
    """Format a duration with full unit names, exact to the second: `1 hour 30 minutes`."""
    counts = _split(length_us, _DAY_US, _HOUR_US, _MINUTE_US, _SECOND_US)
    nouns = ("day", "hour", "minute", "second")
    return _joined(counts, [noun + "s" * (count > 1) for count, noun in zip(counts, nouns, strict=True)])


def _nearest(length_us: int, unit_us: int) -> int:
    return (length_us + unit_us // 2) // unit_us


def _split(length_us: int, *units_us: int) -> list[int]:
    """Return how many of each unit a duration contains, largest unit first. The remainder is dropped."""
    counts = []
    for unit_us in units_us:
        count, length_us = divmod(length_us, unit_us)
        counts.append(count)
    return counts


def _joined(counts: Iterable[int], units: Iterable[str], gap: str = " ") -> str:
    return " ".join(f"{count}{gap}{unit}" for count, unit in zip(counts, units, strict=False) if count)
