"""The days of iCalendar files, read with the real libraries in the year 2027."""

from __future__ import annotations

import json
import re
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.domain.model import RESOURCE_BYTES_MAX, Resource
from meshcron.runtime.calendars.child import convert
from meshcron.runtime.calendars.ics import read_ics
from tests.unit.runtime.calendars.files import ics

YEARLY = "UID:a SUMMARY:Fair DTSTART;VALUE=DATE:20270402 RRULE:FREQ=YEARLY;COUNT=3"
BERLIN = "X-WR-TIMEZONE:Europe/Berlin"
CHRISTMAS_IN_UTC = "DTSTART:20271224T230000Z DTEND:20271225T230000Z"

CASES = {
    "moved": (
        ics(YEARLY, "UID:a RECURRENCE-ID;VALUE=DATE:20280402 DTSTART;VALUE=DATE:20280414"),
        "2027-04-02 2028-04-14 2029-04-02",
    ),
    "moved, named by a time": (
        ics(YEARLY, "UID:a RECURRENCE-ID;TZID=Europe/Berlin:20280402T000000 DTSTART;VALUE=DATE:20280414"),
        "2027-04-02 2028-04-14 2029-04-02",
    ),
    "moved, without its series": (ics("UID:a RECURRENCE-ID:20280402 DTSTART:20280414"), "2028-04-14"),
    "cancelled year": (
        ics(YEARLY, "UID:a RECURRENCE-ID;VALUE=DATE:20280402 DTSTART;VALUE=DATE:20280402 STATUS:CANCELLED"),
        "2027-04-02 2029-04-02",
    ),
    "cancelled year without a start": (
        ics(YEARLY, "UID:a RECURRENCE-ID;VALUE=DATE:20280402 STATUS:CANCELLED"),
        "2027-04-02 2029-04-02",
    ),
    "cancelled event": (ics(f"{YEARLY} STATUS:CANCELLED", "DTSTART:20270101"), "2027-01-01"),
    "EXDATE": (ics(f"{YEARLY} EXDATE;VALUE=DATE:20270402 EXDATE;VALUE=DATE:20290402"), "2028-04-02"),
    "EXDATE with a time": (ics(f"{YEARLY} EXDATE:20280402T120000"), "2027-04-02 2029-04-02"),
    "empty EXDATE": (ics("DTSTART:20270402 EXDATE;VALUE=DATE:"), "2027-04-02"),
    "UNTIL without a time": (
        ics("DTSTART;TZID=America/Denver:20271225T200000 RRULE:FREQ=YEARLY;UNTIL=20281225"),
        "2027-12-25 2028-12-25",
    ),
    "until 24:00": (ics("DTSTART:20271224T000000 DTEND:20271225T240000"), "2027-12-24..2027-12-25"),
    "only CR": (ics("DTSTART:2027 0402 EXDATE:").replace("\n0402", "\n 0402").replace("\n", "\r"), "2027-04-02"),
    "text after the end": (ics("DTSTART:20270402") + "X-COMMENT:cached", "2027-04-02"),
    "RDATE": (
        ics("DTSTART;VALUE=DATE:20270328 RDATE;VALUE=DATE:20280416,20290401 RDATE;VALUE=DATE:20300421"),
        "2027-03-28 2028-04-16 2029-04-01 2030-04-21",
    ),
    "RDATE with a period": (
        ics("DTSTART:20270328T000000 RDATE;VALUE=PERIOD:20280416T000000/P2D"),
        "2027-03-28 2028-04-16..2028-04-17",
    ),
    "BYSETPOS": (
        ics("DTSTART;VALUE=DATE:20270129 RRULE:FREQ=MONTHLY;BYDAY=MO,TU,WE,TH,FR;BYSETPOS=-1;COUNT=3"),
        "2027-01-29 2027-02-26 2027-03-31",
    ),
    "weekly": (
        ics("DTSTART;VALUE=DATE:20270102 RRULE:FREQ=WEEKLY;BYDAY=SA,SU;UNTIL=20270110T235959Z"),
        "2027-01-02..2027-01-03 2027-01-09..2027-01-10",
    ),
    "weekday of a month": (
        ics("DTSTART:20251127 RRULE:FREQ=YEARLY;BYMONTH=11;BYDAY=4TH;COUNT=4"),
        "2027-11-25 2028-11-23",
    ),
    "weekday without its month": (ics("DTSTART:20271125 RRULE:FREQ=YEARLY;BYDAY=4TH;COUNT=2"), "2027-11-25 2028-11-23"),
    "day without its month": (
        ics("DTSTART:20270704 RRULE:FREQ=YEARLY;BYMONTHDAY=4;UNTIL=20281231"),
        "2027-07-04 2028-07-04",
    ),
    "hours": (ics("DTSTART:20271224T000000 DURATION:PT72H"), "2027-12-24..2027-12-26"),
    "hours from a date": (ics("DTSTART;VALUE=DATE:20271224 DURATION:PT36H"), "2027-12-24..2027-12-25"),
    "overnight": (ics("DTSTART;TZID=Asia/Tokyo:20271231T220000 DURATION:PT4H"), "2027-12-31..2028-01-01"),
    "ends as it starts": (ics("DTSTART;VALUE=DATE:20271225 DTEND;VALUE=DATE:20271225"), "2027-12-25"),
    "unknown zone": (ics("DTSTART;TZID=Office:20271225T000000 DTEND;TZID=Office:20271226T000000"), "2027-12-25"),
    "UTC with a zone": (ics(CHRISTMAS_IN_UTC, header=BERLIN), "2027-12-25"),
    "UTC without a zone": (ics(CHRISTMAS_IN_UTC), "2027-12-25"),
    "UTC with the zone UTC": (ics(CHRISTMAS_IN_UTC, header="X-WR-TIMEZONE:UTC"), "2027-12-25"),
    "UTC with an unknown zone": (ics(CHRISTMAS_IN_UTC, header="X-WR-TIMEZONE:Office"), "2027-12-25"),
    "UTC midnight": (ics("DTSTART:20271225T000000Z DTEND:20271226T000000Z", header=BERLIN), "2027-12-25"),
    "UTC until 23:59": (ics("DTSTART:20271225T050000Z DTEND:20271226T045959Z"), "2027-12-25"),
    "one UID for several holidays": (
        ics(
            "UID:a SUMMARY:A DTSTART:20270101", "UID:a SUMMARY:A DTSTART:20280101", "UID:a SEQUENCE:1 DTSTART:20270501"
        ),
        "2027-01-01 2027-05-01 2028-01-01",
    ),
    "revised": (ics("UID:a SEQUENCE:1 DTSTART:20270501", "UID:a SEQUENCE:0 DTSTART:20270101"), "2027-05-01"),
    "two calendars": (ics("DTSTART:20270101") + ics("DTSTART:20270501"), "2027-01-01 2027-05-01"),
    "invalid other property": (ics("DTSTART:20270101 DTSTAMP:never SEQUENCE:x stray"), "2027-01-01"),
    "past and far": (
        ics("DTSTART:20261231", "DTSTART:20261220 DTEND:20270103", "DTSTART:20700101"),
        "2026-12-20..2027-01-02 2070-01-01",
    ),
}


def entries(text: str) -> list[list[str]]:
    reply = convert(text, 2027)
    assert not reply.why
    return json.loads(reply.body)


def days(text: str) -> str:
    return " ".join(first if first == last else f"{first}..{last}" for first, last, _ in entries(text))


@pytest.mark.parametrize("case", CASES)
def test_icalendar_events_are_converted_to_the_expected_days(case: str) -> None:
    text, expected = CASES[case]
    assert days(text) == expected


def test_the_formatting_of_an_icalendar_file_does_not_affect_the_imported_days() -> None:
    """The same event is written with a byte order mark, CRLF line ends, extra whitespace or lower-case keywords. Each
    variant gives the same days and the same name."""
    event = "DTSTART;VALUE=DATE:20271225 DTEND;VALUE=DATE:20271227 SUMMARY:@ BEGIN:VALARM DURATION:P9D END:VALARM"
    text = ics(event).replace("@", "No\u00ebl\\, both \n days")
    for variant in (
        text,
        "\ufeff" + text.replace("\n", "\r\n"),
        f"\n  {text}\n\n",
        text.replace("VEVENT\n", "VEVENT \n\n").replace("1225", "1225\t"),
        text.replace("BEGIN:VCALENDAR", "begin:vcalendar").replace("DTSTART", "dtstart"),
    ):
        assert entries(variant) == [["2027-12-25", "2027-12-26", "No\u00ebl, both days"]]


@settings(max_examples=40, derandomize=True, deadline=None)
@given(
    st.dates(date(2027, 1, 2), date(2036, 1, 1)),
    st.integers(1, 20),
    st.sampled_from(["Europe/Berlin", "Europe/London", "America/Los_Angeles", "Asia/Kolkata", "Australia/Sydney"]),
    st.booleans(),
)
def test_a_calendar_event_from_midnight_to_midnight_is_imported_as_whole_days(
    first: date, length: int, zone: str, names_zone: bool
) -> None:
    """The file gives the event's start and end in UTC, and both are midnight in some local time zone. The import finds
    the right days, even if the file does not name that zone."""
    start, end = (datetime.combine(first + timedelta(n), time(), ZoneInfo(zone)).astimezone(UTC) for n in (0, length))
    event = f"DTSTART:{start:%Y%m%dT%H%M%SZ} DTEND:{end:%Y%m%dT%H%M%SZ}"
    text = ics(event, header=f"X-WR-TIMEZONE:{zone}" if names_zone else "")
    assert entries(text) == [[str(first), str(first + timedelta(length - 1)), ""]]


def test_yearly_events_since_1970_are_expanded_from_the_current_year() -> None:
    found = entries(ics(*(f"SUMMARY:Holiday-{day} DTSTART:197001{day:02} RRULE:FREQ=YEARLY" for day in range(1, 15))))
    assert (len(found), found[0][0], found[-1][0]) == (14 * 34, "2027-01-01", "2060-01-14")


def test_years_that_exceed_the_size_limit_of_a_calendar_are_omitted_with_a_warning() -> None:
    reply = convert(ics(f"SUMMARY:{'Ruhetag-ü' * 6} DTSTART:20270104 RRULE:FREQ=WEEKLY"), 2027)
    last = date.fromisoformat(json.loads(reply.body)[-1][1])
    assert (
        RESOURCE_BYTES_MAX * 0.8 < len(msgspec.json.encode(Resource("calendar", "a", reply.body))) < RESOURCE_BYTES_MAX
    )
    assert (last + timedelta(7)).year == last.year + 1
    assert [one.partition(".")[0] for one in reply.warnings] == [
        f"the days after {last.year} do not fit and were left out"
    ]


@pytest.mark.parametrize(
    ("text", "day", "warning"),
    [
        (ics(CHRISTMAS_IN_UTC), "2027-12-25", "X-WR-TIMEZONE"),
        (ics("DTSTART:20271224T230000Z DURATION:PT1H"), "2027-12-24", "X-WR-TIMEZONE"),
        (ics("DTSTART:20280101 DTEND:20270102"), "2028-01-01", "ends before it starts"),
        (ics("DTSTART:20280101T100000 DTEND:20271231T120000"), "2028-01-01", "ends before it starts"),
        (ics("DTSTART:20280101 DURATION:-P3D"), "2028-01-01", "ends before it starts"),
    ],
)
def test_an_ambiguous_event_is_imported_with_a_warning(text: str, day: str, warning: str) -> None:
    [message] = convert(text, 2027).warnings
    assert (days(text), warning in message) == (day, True)
    assert convert(ics(CHRISTMAS_IN_UTC, header=BERLIN), 2027).warnings == ()


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (ics(), "has no event in 2027 or later"),
        (ics("DTSTART:20261225"), "has no event in 2027 or later"),
        (ics(YEARLY, YEARLY)[:-40], "is incomplete"),
        (ics(YEARLY).replace("END:VEVENT\n", ""), "is not valid iCalendar"),
        (ics("SUMMARY:Fair"), "'Fair': it has no DTSTART"),
        (ics("SUMMARY:Fair DTSTART;VALUE=DATE:20271325"), "'Fair': DTSTART is invalid"),
        (ics(f"{YEARLY} EXDATE:soon"), "'Fair': EXDATE is invalid"),
        (ics(f"{YEARLY} DTSTART:20280101"), "'Fair': it has more than one DTSTART"),
        (ics(YEARLY) + ics(YEARLY)[:-20], "is incomplete"),
        (ics(YEARLY.replace("YEARLY", "OFTEN")), "'Fair': RRULE is invalid"),
        (ics(YEARLY.replace("RRULE:", "RRULE=")), "'Fair'.*RRULE=FREQ"),
        (ics(f"{YEARLY};INTERVAL=0"), "'Fair': INTERVAL"),
        (ics(f"{YEARLY};RSCALE=CHINESE"), "'Fair'"),
        (ics(f"{YEARLY} EXRULE:FREQ=YEARLY;INTERVAL=2"), "'Fair': EXRULE"),
        (ics("DTSTART:20271224T110000Z DURATION:P1D"), "may be midnight of that day or of the next"),
    ],
)
def test_an_invalid_file_is_refused_with_a_reason_and_a_hint(text: str, why: str) -> None:
    reply = convert(text, 2027)
    assert (reply.body, bool(reply.hint)) == ("", True)
    assert re.search(why, reply.why)


@pytest.mark.parametrize("header", ["", BERLIN])
@pytest.mark.parametrize(
    ("event", "last"),
    [
        ("DTSTART;VALUE=DATE:20270301 DTEND;VALUE=DATE:99991231", date(9999, 12, 30)),  # DTEND is exclusive
        ("DTSTART:20270301T090000Z DTEND:99991231T235959Z", date.max),
        ("DTSTART;TZID=America/Los_Angeles:20270301T090000 DTEND;TZID=America/Los_Angeles:99991231T235959", date.max),
        ("DTSTART;VALUE=DATE:20270301 DTEND;VALUE=DATE:99991231 RRULE:FREQ=YEARLY", date.max),
        ("DTSTART;VALUE=DATE:20270301 DTEND;VALUE=DATE:50000301", date(5000, 2, 28)),
        ("DTSTART;VALUE=DATE:20270301 RRULE:FREQ=YEARLY;UNTIL=99991231", date(2060, 3, 1)),
    ],
)
def test_an_event_may_last_until_the_end_of_9999(event: str, last: date, header: str) -> None:
    days, _ = read_ics(ics(event, header=header), 2027)
    assert (days[0][0], days[-1][1]) == (date(2027, 3, 1), last)
