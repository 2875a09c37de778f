"""Recognizes cron expressions whose sixth field is the year, as in AWS. Here, six fields begin with the seconds."""

from __future__ import annotations

import re
from collections.abc import Sequence

YEARS = re.compile(r"(?:19|2\d)\d\d(?:[-,/]\d+)*")
WEEKDAY = re.compile("SUN|MON|TUE|WED|THU|FRI|SAT", re.IGNORECASE)

WITHOUT_YEAR = "remove the last field, and write days of the week as names, because AWS numbers Sunday as 1"


def ends_with_year(fields: Sequence[str]) -> bool:
    """Whether these are five cron fields and a year. `*` is a year only if the position of a day field shows that."""
    if len(fields) != 6:
        return False
    _, _, day, month, weekday, year = fields
    has_days = month != "?" and ("?" in (day, weekday) or WEEKDAY.match(weekday))
    return bool(has_days if year == "*" else YEARS.fullmatch(year))


def year_warning(schedule: str) -> str:
    """A warning if a valid schedule has such an expression, or ""."""
    cause = misread_year(schedule)
    return cause and f"{cause}; {WITHOUT_YEAR}"


def misread_year(schedule: str) -> str:
    """How the first such expression of a schedule is read here, or "" if it has none."""
    for expression in schedule.split(";"):
        if ends_with_year(fields := [field for field in expression.split() if "=" not in field]):  # without TZ=
            read = f"so it is read as second {fields[0]}, minute {fields[1]}, hour {fields[2].replace('?', '*')}"
            cause = f'"{" ".join(fields)}" seems to end with a year, as in AWS, but six fields begin with the seconds'
            return f"{cause}, {read}"
    return ""
