"""Parses and formats durations in Go's syntax, extended by days: `1h30m`, `1.5s`, `20ms`, `2d`.

All durations are parsed here. `microseconds` parses a whole text. The schedule parser uses `parts`, so that it can
point at the character that is wrong.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

UNITS_NS: Final = {
    "ns": 1,
    "us": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
    "d": 86_400_000_000_000,
}
"""Nanoseconds in a unit."""

_PART: Final = re.compile(r"([0-9]*)(?:\.([0-9]*))?([A-Za-z]*)")

# Nine digits of days are more than anybody waits. Six decimal places of a second give microseconds.
_TYPED: Final = re.compile(r"(?:(?:[0-9]{1,9}(?:\.[0-9]{0,6})?|\.[0-9]{1,6})(?:us|ms|s|m|h|d))+")
_MICRO: Final = str.maketrans({"\u00b5": "u", "\u03bc": "u"})
"""The micro sign and the Greek letter mu: Go writes 100 microseconds with the first and reads both."""
_SMALLEST_SHARE: Final = 10**6
"""A common denominator of all fractions that `_TYPED` accepts."""


class DurationPart(NamedTuple):
    """One number and its unit, as they stand in a text: either may be missing or unknown."""

    at: int
    """Characters before it."""
    text: str
    digits: str
    """The digits of the number, without its point; "" = there is none."""
    scale: int
    """The divisor of `digits`: 10 to the power of the number of decimal places."""
    unit: str

    def shares_ns(self) -> int:
        """The length in nanoseconds times `scale`, always an integer. Requires a number and a known unit."""
        return int(self.digits) * UNITS_NS[self.unit]


def parts(text: str) -> Iterator[DurationPart]:
    """Yield the parts of a text. A part without a number is the last that is yielded."""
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
    """A duration as people and Go's programs write it (`.5h`, `+5s`), rounded down to microseconds; None for any other
    text."""
    text = text.removeprefix("+").translate(_MICRO)
    if not _TYPED.fullmatch(text):
        return None
    shares = sum(part.shares_ns() * (_SMALLEST_SHARE // part.scale) for part in parts(text))
    return shares // (_SMALLEST_SHARE * UNITS_NS["us"])


def spaced(length_us: int) -> str:
    """A duration for a sentence, exact to the millisecond: `12 h`, `1 h 30 min`, `90 ms`, `0 s`."""
    found: list[str] = []
    for unit, letters in (("h", "h"), ("m", "min"), ("s", "s"), ("ms", "ms")):
        count, length_us = divmod(length_us, UNITS_NS[unit] // UNITS_NS["us"])
        if count:
            found.append(f"{count} {letters}")
    return " ".join(found) or "0 s"
