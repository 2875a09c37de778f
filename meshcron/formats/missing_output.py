"""The line that takes the place of missing bytes in an output, so that a saved copy does not look complete."""

from __future__ import annotations

import re

NOT_KEPT = "not kept"
UNREACHABLE = "on an unreachable machine"

MISSING_LINE = re.compile(rf"\n\[meshcron: ([0-9]{{1,20}}) bytes ({NOT_KEPT}|{UNREACHABLE})\]\n".encode())


def missing_line(count: int, why: str = NOT_KEPT) -> bytes:
    """Return the line for `count` missing bytes."""
    return f"\n[meshcron: {count} bytes {why}]\n".encode()
