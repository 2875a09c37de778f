"""Parses HTTP headers in the `NAME: VALUE` form of curl's -H option."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.errors import InvalidRequest


def header_lines(lines: Iterable[str]) -> dict[str, str]:
    """Parse `NAME: VALUE` lines, skipping empty ones. Raises InvalidRequest, whose message never quotes a line."""
    found: dict[str, str] = {}
    for number, line in enumerate(filter(str.strip, lines), 1):
        name, colon, value = (part.strip() for part in line.partition(":"))
        if not colon:
            why = f"header {number} is not in the form NAME: VALUE"
            raise InvalidRequest("headers", why, "write a header such as Authorization: Bearer TOKEN")
        if name.lower() in map(str.lower, found):
            why = f"header {number} repeats the name of an earlier one"
            raise InvalidRequest("headers", why, "use one header with both values, separated by a comma")
        found[name] = value
    return found
