"""Finds the dates in a text, and whatever else in it may stand for a day."""

from __future__ import annotations

import re
from datetime import date
from typing import NamedTuple

DATE_MARK = "\0"
"""Replaces a date or a range in the text around it."""

OBSERVED_DAYS_MAX = 3
"""How far a day off may be from the day that it is named after, as in "4th of July (observed)"."""

MONTH_DAYS_MAX = 31

_MONTH_NAMES = (
    "january february march april may june july august september october november december",
    "januar februar märz april mai juni juli august september oktober november dezember",
)
_MONTHS = {
    name[:end]: month for names in _MONTH_NAMES for month, name in enumerate(names.split(), 1) for end in (3, None)
} | {"mrz": 3, "sept": 9}
_MONTH = rf"(?<![^\W\d])(?a:{'|'.join(_MONTHS)})(?![^\W\d])"
_DAY = r"(?<!\d)(?:[0-2]?\d|3[01])(?!\d)"
_SUFFIX = "(?:st|nd|rd|th)"
_DAY_AND_MONTH = rf"{_DAY}(?:{_SUFFIX}|\.)?(?: of |[ /-])?{_MONTH}|{_MONTH}\.?[ /-]?{_DAY}{_SUFFIX}?"
_DASH = r"\-\u2010-\u2015\u2212"
_UNTIL = "until|till?|through|thru|bis"
_LINK_WORD = rf"\b(?:{_UNTIL}|to|and|or|und|jusqu.au|au|et|al?|hasta|y|t/m|tot|do)\b"
_LINK = rf"(?:\.\.|[/&+~>\u2026\u2192\ufffd{_DASH}]|{_LINK_WORD})"

DATE = re.compile(
    rf"(?<!\d)(?:(?P<year_first>\d{{4}}(?P<by>[./{_DASH}])\d\d?(?P=by)\d\d?)|(?P<compact>[129]\d{{3}}[01]\d[0-3]\d)"
    rf"|(?:(?P<day_first>\d\d?\. ?\d\d?)\. ?|(?P<in_words>{_DAY_AND_MONTH})\.?,?[ /-]?)(?P<year>\d{{4}})(?!-\d\d-\d))"
    r"(?:[ T]0?0:00(?::00(?:\.0+)?)?)?(?!T?\d)",
    re.IGNORECASE,
)
"""A date, with an optional time of midnight."""

AMBIGUOUS_DATE = re.compile(r"(?<![\d/-])\d\d?([/-])\d\d?\1(?:\d\d){1,2}(?!\d)")

OTHER_DATE = re.compile(
    rf"\d{{4}}[./年{_DASH}] ?\d\d?[./月{_DASH}] ?\d|\d[./{_DASH}]\d\d?[./{_DASH}]\d\d(?!:)|\d{{8}}T"
    rf"|\b\d\d?\.\d\d?\.(?!\d)|(?<![^\W\d]-){_DAY}\.?[ -](?:de )?[\w\ufffd]{{3,10}}\.?[ -](?:de )?20\d\d\b"
)
"""What resembles a date in a format that DATE does not read."""

WITHOUT_YEAR = re.compile(rf"(?P<link>{_LINK} ?(?:the )?)?(?P<in_words>{_DAY_AND_MONTH})", re.IGNORECASE)

_IDENTIFIER = re.compile(r"\{?\b(?:[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{24,})\b\}?", re.IGNORECASE)
"""A UUID or a hash. Its digits can resemble a date or a range, but never stand for one."""

_NUMBERED_HOLIDAY = re.compile(r"(?<![\d.])[1-4]\. ?(?=Advent|\w{4,20}(?<!mon|ens|ers|rei|ams|onn)tag\b)")
"""The number in a name such as "2. Weihnachtstag". Before a day of the week, it may be a day of the month."""

_RANGE_LINK = re.compile(rf'"? ?(?:\.\.\.?|[/~\u2026{_DASH}]|--|to|{_UNTIL}) ?"?', re.IGNORECASE)
_NOT_A_TIME = r"(?!:\d|\.(?:00|1[3-9]|[2-5]\d)|(?:-\d\d?)? ?(?:[ap]\.?m|h|uhr)\b)"
_NUMBER_AFTER = re.compile(
    rf"(?:\0[ ,;|(\"]{{0,4}}(?P<link>{_LINK}{{1,3}}|\.(?=\d))?|\b(?P<until>{_UNTIL})) ?(?:the )?"
    rf"(?P<number>\d{{1,8}}+){_NOT_A_TIME}(?P<suffix>{_SUFFIX})?(?P<word>\.?[ -]?[^\W\d])?",
    re.IGNORECASE,
)
_LINKED_NUMBER = re.compile(
    rf"(?<![^\W\d])(?<!\d{{3}})(?<!:\d\d){_LINK} ?(?:the )?({_DAY}){_NOT_A_TIME}", re.IGNORECASE
)
_NUMBER_BEFORE = re.compile(rf"(?<![\w:#]){_DAY}(?:{_SUFFIX}|\.)? ?(?:{_LINK}|,) ?\0", re.IGNORECASE)
_OPEN_RANGE = re.compile(
    rf"\b(?:[2-9]|[1-9]\d+) ?(?:days|tage)\b|\d ?(?:weeks?|wochen?)\b|\b(?:from|since|ab|{_UNTIL}) \0|\.\. ?\0"
    rf"|\0 ?(?:\.\.|/P\d|onward|(?:to|{_UNTIL})\b(?! \d| noon| be\b))",
    re.IGNORECASE,
)


class NoSuchDay(Exception):
    """A date such as 2027-02-30. The argument is its text."""


class Span(NamedTuple):
    """A date, or a range of dates."""

    first: date
    last: date


def split_dates(text: str) -> tuple[list[Span], str]:
    """Return the dates and ranges of a text, and its rest: a DATE_MARK for each, and no IDs. Raises NoSuchDay."""
    text = _IDENTIFIER.sub("", text)
    spans: list[Span] = []
    gaps: list[str] = []
    end, may_continue = 0, False
    for written in DATE.finditer(text):
        day, gap, end = _day(written), text[end : written.start()], written.end()
        if may_continue and _RANGE_LINK.fullmatch(gap):
            spans[-1], may_continue = Span(spans[-1].first, day), False
        else:
            spans.append(Span(day, day))
            gaps.append(gap)
            may_continue = True
    return spans, DATE_MARK.join([*gaps, text[end:]])


def _day(written: re.Match[str]) -> date:
    numbers = [int(digits) for digits in re.findall(r"\d+", written[0])]
    try:
        if written["compact"]:
            return date.fromisoformat(written["compact"])
        if written["in_words"]:
            return _day_in_words(written["in_words"], int(written["year"]))
        return date(*numbers[:3]) if written["year_first"] else date(*numbers[2::-1])
    except ValueError:
        raise NoSuchDay(written[0]) from None


def _day_in_words(day_and_month: str, year: int) -> date:
    month = next(month for name, month in _MONTHS.items() if name in day_and_month.lower())
    return date(year, month, int(re.sub(r"\D", "", day_and_month)))


def other_days(rest: str, span: Span, cell: str) -> str:
    """Say why the text around a date may stand for more days than `span`. Returns "" if it is only a name.

    `cell` has the date as it was written. A number before it can be a day only if the date begins with its day.
    """
    rest = _NUMBERED_HOLIDAY.sub("", rest)
    is_year_first = any(written["year_first"] or written["compact"] for written in DATE.finditer(cell))
    has_day_before = not is_year_first and _NUMBER_BEFORE.search(rest)
    has_later_day = any(int(day) > span.last.day for day in _LINKED_NUMBER.findall(rest))
    if has_day_before or has_later_day or any(_continues(number, span.last) for number in _NUMBER_AFTER.finditer(rest)):
        return "has a number that may continue its date"
    if OTHER_DATE.search(rest) or not all(_is_named_after(day, span) for day in WITHOUT_YEAR.finditer(rest)):
        return "has a second date that is incomplete, or in an unknown format"
    if span.first == span.last and _OPEN_RANGE.search(rest):
        return "has only one end of a range"
    return ""


def _continues(number: re.Match[str], last: date) -> bool:
    """Whether a number after a date may be another day, as in "- 31", unlike "1st of May" or "3 Kings"."""
    day = int(number["number"])
    if day > MONTH_DAYS_MAX:
        return bool(number["link"]) and not number["word"]
    if number["until"] or number["link"]:
        return not (number["word"] and (day == last.day or (number["suffix"] and day < last.day)))
    return not (number["word"] and (day <= last.day or number["suffix"]))


def _is_named_after(day: re.Match[str], span: Span) -> bool:
    """Whether a date without a year is one of the days, or the holiday for which they are a substitute."""
    is_substitute = re.search(rf"\d{_SUFFIX}", day[0]) or "observed" in day.string.lower()
    slack = OBSERVED_DAYS_MAX if is_substitute and not day["link"] else 0
    try:
        named_days = [_day_in_words(day["in_words"], end.year) for end in span]
    except ValueError:
        return False
    return any(max(span.first - named, named - span.last).days <= slack for named in named_days)
