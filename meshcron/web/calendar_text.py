"""The days of a calendar as the lines of its form, and the merge of two edits of those lines."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

_HASHES = re.compile(r"#{3,}")
"""The parser takes these for a spreadsheet's cell that was too narrow."""


class Merge(NamedTuple):
    """The lines of both edits, and those that the other user has added and removed."""

    lines: list[str]
    added: list[str]
    removed: list[str]


def lines_of(body: str) -> list[str]:
    """A line for each entry of a stored calendar. The name is a comment, because it may look like a date."""
    lines = []
    for first, last, name in msgspec.json.decode(body, type=list[tuple[str, str, str]]):
        days, comment = first if first == last else f"{first}..{last}", _HASHES.sub("##", " ".join(name.split()))
        lines.append(f"{days} # {comment}" if comment else days)
    return lines


def merge(original: Sequence[str], mine: Sequence[str], theirs: Sequence[str]) -> Merge:
    """Applies to `mine` what another user has changed since `original`."""
    added, removed = set(theirs) - set(original), set(original) - set(theirs)
    return Merge(sorted(set(mine) - removed | added), sorted(added), sorted(removed))
