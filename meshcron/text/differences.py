"""Shows how the fields of a job differ: maps by key, and scripts by line."""

from __future__ import annotations

import difflib
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

COMPARED_LINES_MAX = 500
"""A longer changed section is shown as replaced. Matching its lines could block an agent for seconds."""


class Difference(NamedTuple):
    """A changed value; None = not set. If both are texts and one has several lines, `lines` is their diff."""

    key: str
    before: Any
    after: Any
    lines: Sequence[str] = ()


def differences(fields: Mapping[str, Sequence[Any]], *, bounded: bool = False) -> Iterator[Difference]:
    """Compares the old and new value of each key. `bounded` applies COMPARED_LINES_MAX."""
    for key, (before, after) in fields.items():
        if isinstance(before, dict | None) and isinstance(after, dict | None) and (before or after):
            old, new = before or {}, after or {}
            changed = sorted(subkey for subkey in old | new if old.get(subkey) != new.get(subkey))
            yield from differences(
                {f"{key}.{subkey}": (old.get(subkey), new.get(subkey)) for subkey in changed}, bounded=bounded
            )
        elif isinstance(before, str) and isinstance(after, str) and "\n" in before + after:
            yield Difference(key, before, after, _diff(before.splitlines(), after.splitlines(), bounded=bounded))
        else:
            yield Difference(key, before, after)


def _diff(old: list[str], new: list[str], *, bounded: bool) -> list[str]:
    if old == new:
        return [" (only the line endings differ)"]
    if bounded:
        for _ in ("start", "end"):  # drop the common lines, except one for context
            pairs = enumerate(zip(old, new, strict=False))
            common = next((at for at, (old_line, new_line) in pairs if old_line != new_line), min(len(old), len(new)))
            old, new = (lines[max(0, common - 1) :][::-1] for lines in (old, new))
        if max(len(old), len(new)) > COMPARED_LINES_MAX:
            return [f"-{line}" for line in old] + [f"+{line}" for line in new]
    return [line for line in list(difflib.unified_diff(old, new, lineterm="", n=1))[2:] if not line.startswith("@@")]


def value_text(value: object) -> str:
    """A text as it is, and any other value as JSON."""
    if value is None:
        return "(not set)"
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
