"""Describes a cron expression in English. The text is built from the values that match, so it fits every scheduled
time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise, product

from meshcron.core.schedule.cron import DAY, CronFields, CronPart, read_fields

Values = Sequence[int]
"""The matching values of one cron field, in ascending order."""

TIMES_MAX = 4
"""Up to this many times of day are listed individually. More are described by their pattern, if they have one."""

RUN_MIN = 3
"""The minimum number of consecutive values that are written as a range, such as "1 through 3"."""

DAYS_MAX = 8
"""The maximum number of day patterns described. `1#1,1#2,...` can produce 42, which would be unreadable."""

MONTHS = "January February March April May June July August September October November December".split()
WEEKDAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split()
ORDINALS = {"1": "first", "2": "second", "3": "third", "4": "fourth", "5": "fifth", "L": "last"}


def cron_words(expression: str, *, both_days: bool = False) -> str:
    """Describe a canonical six-field cron expression (`CronFields.text`) in English.

    With `both_days`, a day must match both day of month and day of week. Otherwise one of them is enough.
    """
    fields = read_fields(expression)
    return _on_days(_clock(*clock_values(fields)), fields, both_days=both_days)


def day_words(expression: str, *, both_days: bool = False) -> str:
    """Describe only the days and months of an expression; "" if it matches every day."""
    return _on_days("", read_fields(expression), both_days=both_days)


def time_of_day(expression: str) -> str:
    """Return the time, such as `03:00`, if an expression matches exactly one time of day; otherwise ""."""
    values = clock_values(read_fields(expression))
    return _times(*values) if all(len(field) == 1 for field in values) else ""


def clock_values(fields: CronFields) -> tuple[Values, Values, Values]:
    """Return the seconds, minutes and hours that a cron expression matches."""
    return _values(fields.second), _values(fields.minute), _values(fields.hour)


def _on_days(clock: str, fields: CronFields, *, both_days: bool) -> str:
    month = _month(_values(fields.month))
    days = _both_days(fields) if both_days else _days(fields)
    first, *others = [", ".join(filter(None, (clock, day, month))) for day in days[:DAYS_MAX]]
    omitted = [f"on {len(days) - DAYS_MAX} other kinds of day"] if len(days) > DAYS_MAX else []
    return ", or ".join([first, *(other[0].lower() + other[1:] for other in others), *omitted])


def _values(parts: Iterable[CronPart]) -> Values:
    return sorted({value for part in parts if not part.ordinal for value in part.values})


def _clock(seconds: Values, minutes: Values, hours: Values) -> str:
    """Describe the times of day: as a list if they are few, otherwise as the pattern of the smallest unit and its
    limits."""
    if len(seconds) == len(minutes) == 1:
        return _hourly(seconds[0], minutes[0], hours)
    if len(seconds) * len(minutes) * len(hours) <= TIMES_MAX:
        return "At " + _times(seconds, minutes, hours)
    if len(seconds) == 1:
        phrases = [_past(minutes, "minute", "hour")]
        if seconds[0]:
            phrases = [_past(seconds, "second", "minute")] + ([] if len(minutes) == 60 else phrases)
    else:
        phrases = [_past(seconds, "second", "minute")]
        if len(minutes) < 60:
            phrases.append(f"during minute{_s(len(minutes))} {_listed(minutes)} of the hour")
    if len(hours) < 24:
        phrases.append(_during(hours))
    return _capital(", ".join(phrases))


def _hourly(second: int, minute: int, hours: Values) -> str:
    """Describe the times of a schedule that fires at most once an hour."""
    if len(hours) == 24:
        if not second:
            return f"At {minute} minute{_s(minute)} past the hour" if minute else "Every hour"
        past = f"{minute} minute{_s(minute)} and " if minute else ""
        return f"At {past}{second} second{_s(second)} past the hour"
    step = _step(hours)
    if len(hours) <= TIMES_MAX or not step:
        return "At " + _times([second], [minute], hours)
    every = _every(step, "hour")
    if step * len(hours) == 24 and not (hours[0] or minute or second):
        return _capital(every)
    return _capital(f"{every} from {_times([second], [minute], hours[:1])} to {_times([second], [minute], hours[-1:])}")


def _times(seconds: Values, minutes: Values, hours: Values) -> str:
    shows_seconds = any(seconds)
    return joined(
        f"{hour:02}:{minute:02}" + (f":{second:02}" if shows_seconds else "")
        for hour in hours
        for minute in minutes
        for second in seconds
    )


def _past(values: Values, unit: str, whole: str) -> str:
    """Describe the minutes of each hour or the seconds of each minute: `every 15 minutes`, `at 5 minutes past the
    hour`."""
    step = _step(values)
    if step * len(values) == 60 and not values[0]:
        return _every(step, unit)
    if step and len(values) > TIMES_MAX:
        return f"{_every(step, unit)} from {values[0]} to {values[-1]} past the {whole}"
    return f"at {_listed(values)} {unit}{_s(values[-1])} past the {whole}"


def _during(hours: Values) -> str:
    """Describe the hours to which a pattern of minutes or seconds is limited."""
    runs = _runs(hours)
    if len(runs) > 2:
        return f"during the hours {_listed(hours)}"
    return " and ".join(f"between {first:02}:00 and {last:02}:59" for first, last in runs)


def _days(fields: CronFields) -> list[str]:
    """Return a phrase for each day pattern on which the job runs. A job that runs every day gets one empty phrase."""
    found = [] if fields.day[0].wildcard else _by_month(fields)
    found += [] if fields.weekday[0].wildcard else _by_week(fields)
    return found if found and "" not in found else [""]


def _both_days(fields: CronFields) -> list[str]:
    """Describe the days of a schedule whose days must match both day fields."""
    return [", ".join(filter(None, phrases)) for phrases in product(_by_month(fields), _by_week(fields))]


def _by_month(fields: CronFields) -> list[str]:
    last = ["on the last day of the month"] if any(part.ordinal for part in fields.day) else []
    near = sorted(part.near for part in fields.day if 0 < part.near < DAY.high)
    nearest = [f"on the weekday nearest to day {_listed(near)} of the month"] if near else []
    last += ["on the last weekday of the month"] if any(part.near == DAY.high for part in fields.day) else []
    return _days_of_month(_values(fields.day)) + nearest + last


def _by_week(fields: CronFields) -> list[str]:
    nth = [part for part in fields.weekday if part.ordinal]
    return _days_of_week(_values(fields.weekday)) + [
        f"on the {ORDINALS[part.ordinal]} {WEEKDAYS[part.values[0]]} of the month" for part in nth
    ]


def _days_of_month(days: Values) -> list[str]:
    step = _step(days)
    if not days:
        return []
    if len(days) == 31:
        return [""]
    if step > 1 and len(days) > TIMES_MAX:
        return [f"{_every(step, 'day')} from day {days[0]} to {days[-1]} of the month"]
    if step == 1 and len(days) >= RUN_MIN:
        return [f"between day {days[0]} and {days[-1]} of the month"]
    return [f"on day {_listed(days)} of the month"]


def _days_of_week(days: Values) -> list[str]:
    """Describe days of the week. Lists begin with Monday, and a range may wrap around the end of the week."""
    if not days:
        return []
    if len(days) == 7:
        return [""]
    begins = [day for day in days if (day - 1) % 7 not in days]
    if len(begins) == 1 and len(days) >= RUN_MIN:
        return [f"{WEEKDAYS[begins[0]]} through {WEEKDAYS[(begins[0] + len(days) - 1) % 7]}"]
    return ["only on " + joined(WEEKDAYS[day] for day in sorted(days, key=lambda day: day or 7))]


def _month(months: Values) -> str:
    if len(months) == 12:
        return ""
    if _step(months) == 1 and len(months) >= RUN_MIN:
        return f"{MONTHS[months[0] - 1]} through {MONTHS[months[-1] - 1]}"
    return "only in " + joined(MONTHS[month - 1] for month in months)


def _step(values: Values) -> int:
    """Return the constant difference between consecutive values; 0 if it varies or there are fewer than two."""
    steps = {after - before for before, after in pairwise(values)}
    return steps.pop() if len(steps) == 1 else 0


def _runs(values: Values) -> list[tuple[int, int]]:
    """Return the first and last number of each group of consecutive values."""
    firsts = [value for value in values if value - 1 not in values]
    lasts = [value for value in values if value + 1 not in values]
    return list(zip(firsts, lasts, strict=True))


def _listed(values: Values) -> str:
    """Format numbers as a list with ranges, such as `1 through 5, 10 and 12`."""
    parts: list[str] = []
    for first, last in _runs(values):
        if last - first + 1 >= RUN_MIN:
            parts.append(f"{first} through {last}")
        else:
            parts += map(str, range(first, last + 1))
    return joined(parts)


def joined(words: Iterable[str]) -> str:
    """Format words as `a, b and c`."""
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last


def _every(step: int, unit: str) -> str:
    return f"every {step} {unit}s" if step > 1 else f"every {unit}"


def _s(count: int) -> str:
    return "" if count == 1 else "s"


def _capital(text: str) -> str:
    return text[0].upper() + text[1:]
