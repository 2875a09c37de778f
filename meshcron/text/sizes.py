"""Parses sizes, for the configuration and for the memory limit of a job."""

from __future__ import annotations

import re
from decimal import Decimal

_SIZE = re.compile(r"\s*([0-9]{1,15}(?:\.[0-9]{1,6})?)\s*([KMGTkmgt]?)([Ii]?)[Bb]?\s*")


def size_bytes(text: str) -> int:
    """Parse a size such as `50MB`, `512MiB`, `1.5g` or `1048576` into bytes. Returns 0 if the text is not a size."""
    found = _SIZE.fullmatch(text)
    if not found:
        return 0
    number, prefix, binary = found.groups()
    return int(Decimal(number) * (1024 if binary else 1000) ** " KMGT".index(prefix.upper() or " "))
