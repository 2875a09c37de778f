"""Reads TOML within limits, for configuration files and job files."""

from __future__ import annotations

import tomllib
from typing import Any

VALUES_MAX = 1_000_000
"""The most lines and commas in one file. tomllib takes a few seconds for that many."""


def read(text: str) -> dict[str, Any]:
    """The table that a text holds. Raises ValueError, which names the line where it is known."""
    if text.count(",") + text.count("\n") > VALUES_MAX:
        raise ValueError("there are too many values")
    return tomllib.loads(text)
