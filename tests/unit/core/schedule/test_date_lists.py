"""Lists of dates as spreadsheets export them."""

from __future__ import annotations

import json

import pytest

from meshcron.core.schedule.calendars import calendar_body
from meshcron.errors import InvalidRequest

DAYS = [["2026-12-25", "2026-12-25", "Christmas"], ["2027-01-01", "2027-01-01", "New Year"]]


@pytest.mark.parametrize(
    "text",
    [
        "sep=,\r\ndate,name\r\n2026-12-25,Christmas\r\n2027-01-01,New Year\r\n",
        '"sep=|"\n2026-12-25|Christmas\n2027-01-01|New Year',
        "Holidays 2026/27\n\n2026-12-25 Christmas\n2027-01-01 New Year",
        "Q4 plan;\nExported 2026-10-01;\n;\nDatum;Name\n25.12.2026;Christmas\n1.1.2027;New Year",
        "# ours\nname,date\nChristmas,2026-12-25\nNew Year,2027-01-01",
        '"Christmas","2026-12-25"\n"",""\n"New Year", "2027-01-01"',
        "Christmas\t2026-12-25\nNew Year\t2027-01-01",
        "Christmas 2026-12-25\nNew Year: 2027-01-01",
        "2026-12-25\u00a0Christmas\nNew\u00a0Year\u202f2027-01-01",
        ",date,name\n0,2026-12-25 00:00:00,Christmas\n1,2027-01-01T00:00:00,New Year",
        "date,observed,name\n2026-12-25,2026-12-25,Christmas\n2027-01-01,,New Year",
    ],
)
def test_common_spreadsheet_layouts_are_parsed(text: str) -> None:
    assert json.loads(calendar_body(text)) == DAYS


@pytest.mark.parametrize(
    "text",
    [
        "Name,Start date,End date\nClosed,2026-12-24,2027-01-02",
        "von;bis;Name\n24.12.2026;2.1.2027;Closed",
        "Closed,2026-12-24..2027-01-02",
        "Closed 2026-12-24 - 2027-01-02",
    ],
)
def test_date_ranges_are_parsed_from_one_or_two_columns(text: str) -> None:
    assert json.loads(calendar_body(text)) == [["2026-12-24", "2027-01-02", "Closed"]]


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("name,from,to\n,2040-08-06,2040-08-17", ""),
        ("Nr;Name;von;bis\n;;6.8.2040;17.8.2040", ""),
        ("name,from,to,note\n ,2040-08-06,2040-08-17,Closed", "Closed"),
        ("name\tfrom\tto\n\t2040-08-06\t2040-08-17", ""),
        ("name\tfrom\tdays\tto\n\t2040-08-06\t12\t2040-08-17", ""),
        ("from\tto\n\t2040-08-06\t2040-08-17", ""),
        ('name,from,to\n"",2040-08-06,2040-08-17', ""),
    ],
)
def test_empty_cells_before_a_range_do_not_shorten_it(text: str, name: str) -> None:
    assert json.loads(calendar_body(text)) == [["2040-08-06", "2040-08-17", name]]


def test_an_empty_first_column_does_not_make_a_later_date_ambiguous() -> None:
    text = ",date,name,added\n,2026-12-25,Christmas,2026-01-01\n,2027-01-01,New Year,2026-01-01"
    assert json.loads(calendar_body(text)) == DAYS


def test_a_date_in_the_name_of_a_holiday_is_not_parsed_as_its_date() -> None:
    assert json.loads(calendar_body("2026-12-28 for Christmas, 2026-12-26"))[0][:2] == ["2026-12-28", "2026-12-28"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("2026-12-24,2027-01-02,Closed", "line 1: .* has two dates"),
        ("25 Dec 2026\n2027-01-01", "line 1: .* is not a date"),
        ("date,name\n25 Dec 2026,Christmas\n2027-01-01,New Year", "line 2: .* is not a date"),
        ("Christmas,12/25/2026", "line 1: .* is ambiguous"),
        ("Christmas,2026-12-25\nEaster,soon", "line 2: .* is not a date"),
        ("Holidays as of 2026-10-01\n2026-12-25", "line 1: .* may be a title"),
    ],
)
def test_an_ambiguous_or_invalid_line_is_rejected(text: str, error: str) -> None:
    with pytest.raises(InvalidRequest, match=error):
        calendar_body(text)
