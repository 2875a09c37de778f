"""Parses TOML with limits on size and depth, for configuration files and job files."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any

VALUES_MAX = 1_000_000
"""Maximum number of lines plus commas in one file. tomllib takes a few seconds for that many."""

DEPTH_MAX = 32
"""Maximum nesting depth of tables and arrays. A job needs five levels."""

TOO_DEEP = "the values are nested too deeply"

_PART = r"""[ \t]*+(?:[\w-]++|"(?>[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_LONG_KEY = re.compile(rf"(?:^|[\[{{,])(?>{_PART}\.){{{DEPTH_MAX},}}+{_PART}[=\]]", re.MULTILINE)
"""Matches a dotted key with too many parts.

It is checked before parsing, because tomllib needs quadratic memory for such a key.
"""


def read(text: str, parse_float: Callable[[str], float] = float) -> dict[str, Any]:
    """Parse TOML text. Raises ValueError, with the line number if it is known."""
    if text.count(",") + text.count("\n") > VALUES_MAX:
        raise ValueError("there are too many values")
    if key := _LONG_KEY.search(text):
        line = text.count("\n", 0, key.end()) + 1
        raise ValueError(f"{TOO_DEEP} at line {line}")
    try:
        table = tomllib.loads(text, parse_float=parse_float)
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    level: list[Any] = [table]
    for _ in range(DEPTH_MAX):
        items = (
            item
            for collection in level
            for item in (collection.values() if isinstance(collection, dict) else collection)
        )
        level = [item for item in items if isinstance(item, dict | list)]
    if level:
        raise ValueError(TOO_DEEP)
    return table
