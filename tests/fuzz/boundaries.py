"""Puts boundary values into the seeds of a target.

Coverage does not lead a fuzzer to them: the year 9999 takes the same branches as 2030, until a day is added to it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from tests.fuzz.target import Target

DATES = ["0001-01-01", "1969-12-31", "1970-01-01", "2038-01-19", "2038-01-20", "9998-12-31", "9999-01-01", "9999-12-31"]

INSTANTS = [
    *(f"{date}T{time}" for date in DATES for time in ("00:00:00Z", "23:59:59Z", "00:00:00+14:00", "23:59:59-12:00")),
    "0001-01-01T00:00:00+23:59",
    "1970-01-01T00:00:00.000001Z",
    "2038-01-19T03:14:08Z",
    "9999-12-31T23:59:59.999999-23:59",
]

DURATIONS = ["0s", "1us", "1s", "596524h", "87600h", "106752d", "2914000d", "999999999d"]
"""They include the first that exceed 31 bits of seconds, 63 bits of nanoseconds, and the year 9999."""

NUMBERS = [0, -1, 1, 2**31 - 1, 2**31, 2**32, 2**63 - 1, 2**63, 10**30]

ZONES = ["Pacific/Kiritimati", "Etc/GMT+12", "Australia/Lord_Howe", "Pacific/Apia"]
"""The extreme offsets, a change of the clocks by half an hour, and a day that was left out."""

CHARACTERS = [b"\0", b"\\u0000", b"\xed\xa0\x80", b"\\ud800", b"\\udc80", b"\xff", "\u00a0".encode(), "\ufeff".encode()]
"""NUL and lone surrogates, each as bytes and as escapes, invalid UTF-8, and invisible characters."""

_REPLACEMENTS = {
    rb"\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)": INSTANTS,
    rb"\d{4}-\d\d-\d\d(?!T)": DATES,
    rb"\b(?:\d+(?:us|[smhd]))+\b": DURATIONS,
    rb"(?<=[:=] )\d+\b": NUMBERS,
    rb"Europe/Berlin": ZONES,
}
"""For each kind of value, its pattern and its boundary values."""

_JSON_STRING_END = re.compile(rb'(?<=\w)"(?=[,}\]])')


def boundary_seeds(target: Target) -> list[bytes]:
    """Variants of the target's seeds, each with one boundary value. The product may accept or refuse them."""
    variants = [variant for seed in target.seeds for variant in (*_with_values(seed), *_with_characters(seed))]
    return list(dict.fromkeys(variants))


def _with_values(seed: bytes) -> Iterator[bytes]:
    for pattern, values in _REPLACEMENTS.items():
        for match in re.finditer(pattern, seed):
            for value in values:
                yield seed[: match.start()] + str(value).encode() + seed[match.end() :]


def _with_characters(seed: bytes) -> Iterator[bytes]:
    string_ends = [match.start() for match in _JSON_STRING_END.finditer(seed)]
    for position in (0, len(seed) // 2, len(seed), *string_ends):
        for character in CHARACTERS:
            yield seed[:position] + character + seed[position:]
