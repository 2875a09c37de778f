"""The child process that parses a calendar file. It reads a Request from standard input and prints a Reply."""

from __future__ import annotations

import resource
import sys

import msgspec

from meshcron.core.schedule.calendars import Days, calendar_body, days_body, is_icalendar
from meshcron.domain.model import RESOURCE_BYTES_MAX
from meshcron.errors import InvalidRequest
from meshcron.runtime.calendars.reader import Reply, Request

BODY_BYTES_MAX = RESOURCE_BYTES_MAX - 1024
"""Size limit of a calendar's stored dates. It leaves room for the name and the other fields of the resource."""


def convert(text: str, first_year: int) -> Reply:
    """Convert a list of dates or an iCalendar file into the stored form of a calendar."""
    try:
        return _convert_ics(text, first_year) if is_icalendar(text) else Reply(calendar_body(text))
    except InvalidRequest as error:
        return Reply(why=error.why, hint=error.hint)


def _convert_ics(text: str, first_year: int) -> Reply:
    from meshcron.runtime.calendars.ics import read_ics  # noqa: PLC0415 - a list of dates does not need the libraries

    days, warnings = read_ics(text.removeprefix("\ufeff"), first_year)
    if not days:
        raise InvalidRequest("text", f"has no event in {first_year} or later", "download or export a current calendar")
    last_year = _last_year_that_fits(days, first_year + 1)
    kept = [day_range for day_range in days if day_range[0].year <= last_year]
    if len(kept) < len(days):
        warnings.append(f"the days after {last_year} do not fit and were left out. Set the calendar again before then")
    return Reply(days_body(kept), tuple(warnings))


def _last_year_that_fits(days: list[Days], at_least: int) -> int:
    """Return the last year up to which the days fit within BODY_BYTES_MAX, but no earlier than `at_least`."""
    by_year: dict[int, list[Days]] = {}
    for day_range in days:
        by_year.setdefault(day_range[0].year, []).append(day_range)
    size, fits = 0, max(at_least, min(by_year))
    for year in sorted(by_year):
        size += len(msgspec.json.encode(days_body(by_year[year])))
        if size > BODY_BYTES_MAX:
            break
        fits = max(fits, year)
    return fits


def _limit(kind: int, value: int) -> None:
    """Lower a resource limit of this process, unless the inherited limit is already lower."""
    inherited, _ = resource.getrlimit(kind)
    lowest = value if inherited == resource.RLIM_INFINITY else min(value, inherited)
    resource.setrlimit(kind, (lowest, lowest))


def main() -> None:
    """Handle one request. The process exits without a reply if it exceeds a resource limit."""
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Request)
    _limit(resource.RLIMIT_CORE, 0)
    _limit(resource.RLIMIT_CPU, request.cpu_seconds)
    _limit(resource.RLIMIT_AS, request.memory_bytes)
    sys.stdout.buffer.write(msgspec.json.encode(convert(request.text, request.first_year)))


if __name__ == "__main__":
    main()
