"""Lists of dates as spreadsheets export them."""

from __future__ import annotations

import json
import random
from datetime import date, timedelta
from uuid import UUID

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
        "Q4 plan;\nVersion 2;\n# Exported 2026-10-01;\n;\nDatum;Name\n25.12.2026;Christmas\n1.1.2027;New Year",
        "# ours\nname,date\nChristmas,2026-12-25\nNew Year,2027-01-01",
        '"Christmas","2026-12-25"\n"",""\n"New Year", "2027-01-01"',
        "Christmas\t2026-12-25\nNew Year\t2027-01-01",
        "Christmas 2026-12-25\nNew Year: 2027-01-01",
        "2026-12-25\u00a0Christmas\n2027-01-01\u202fNew\u00a0Year",
        "Christmas\u00a02026-12-25\nNew\u00a0Year\u202f2027-01-01",
        ",date,name\n0,2026-12-25 00:00:00,Christmas\n1,2027-01-01T00:00:00,New Year",
        "date,observed,name\n2026-12-25,2026-12-25,Christmas\n2027-01-01,,New Year",
        "2026/12/25 Christmas\r2027/1/1 New Year",
        "########;;\n### Days ###\n25. Dezember 2026;Christmas\n1. Januar 2027;New Year",
        "25 Dec 2026 Christmas\n1st January 2027 # New Year",
        'date,name\n"December 25, 2026",Christmas\n01-Jan-2027,New Year',
        "Dec 25, 2026 Christmas\nJanuary 1, 2027, New Year",
        "1. 2026-12-25 Christmas\n2. 2027-01-01 New Year",
        "25.12.2026;1;Christmas\n1.1.2027;2;New Year",
        "#,date,name\n7,25.12.2026,Christmas\n9,1.1.2027,New Year",
        '# say, "hello\n2026-12-25,Christmas # not 2026-12-26, or 27\n"# a, b",2027-05-05\n2027-01-01,New Year',
        "| date | name |\n|---|---|\n| 2026-12-25 | Christmas |\n| 2027-01-01 | New Year |",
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
        "2026-12-24 through 2027-01-02 Closed",
        "24 Dec 2026 \u2014 2 Jan 2027: Closed",
        "start,name,stop\n2026-12-24,Closed,2027-01-02",
        "to,from,name\n2027-01-02,2026-12-24,Closed",
        "name,Valid from,Valid to\nClosed,2026-12-24,2027-01-02",
        "startDate,enddate,name\n2026-12-24,2027-01-02,Closed",
        "FIRST_DAY,LAST_DAY,NAME,DAYS\n2026-12-24,2027-01-02,Closed,10",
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


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ('date,name\n2027-05-01,"Labour; May"', "Labour; May"),
        ('name;date\n"Labour\r\nDay, ""red""!";2027-05-01', 'Labour Day, "red"!'),
        ("name;date\nLabour, May;2027-05-01", "Labour, May"),
        ("name,date\nC# day #1,2027-05-01", "C# day #1"),
        ("name,date\n#N/A,2027-05-01", "#N/A"),
        ("date,name,country\n2027-05-01,Fest,NO", "Fest, NO"),
        ("date,name,week,is_holiday\n2027-05-01,Fest,17,1", "Fest"),
        ("date,year,month,day,name\n2027-05-01,2027,5,1,Fest", "Fest"),
        ("2027-05-01 Yearly inventory", "Yearly inventory"),
        ("2027-05-01,Bi-weekly release", "Bi-weekly release"),
        ("2027-05-01 Fest # yearly", "Fest"),
        ("2027-05-01 # 2 - 3 May 2027", "2 - 3 May 2027"),
    ],
)
def test_the_text_beside_a_date_is_its_name(text: str, name: str) -> None:
    assert json.loads(calendar_body(text)) == [["2027-05-01", "2027-05-01", name]]


@pytest.mark.parametrize("separator", [" ", ",", "\t", " - "])
@pytest.mark.parametrize(
    ("day", "name"),
    [
        ("2027-05-01", "1st of May"),
        ("2027-05-01", "1. Mai"),
        ("2027-12-25", "1. Weihnachtsfeiertag"),
        ("2027-12-26", "2. Weihnachtstag"),
        ("2027-07-05", "Independence Day (observed for July 4)"),
        ("2027-07-14", "14 juillet"),
        ("2027-12-26", "2nd day of Christmas"),
        ("2027-07-05", "Independence Day (July 4th, observed)"),
        ("2027-12-24", "closed until 12:00"),
        ("2027-12-24", "Christmas 2027, week 51"),
        ("2027-03-01", "Release 1.2.3"),
        ("2027-03-01", "COVID-19 break 2027/28, 09:00-17:00"),
    ],
)
def test_a_number_in_a_name_is_not_another_day(day: str, separator: str, name: str) -> None:
    assert json.loads(calendar_body(f"{day}{separator}{name}")) == [[day, day, name]]


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("id,date,name", "{id},{day},Closed"),
        ("date;name;id", "{day};Closed;{{{id}}}"),
        ("", "{day},{id},Closed"),
        ("", "{day} Closed {id.hex}"),
    ],
)
def test_the_digits_of_an_identifier_are_not_days(header: str, row: str) -> None:
    rng = random.Random(1)
    ids = [UUID("20270105-2027-1224-8000-a20271225b00"), *(UUID(int=rng.getrandbits(128)) for _ in range(40))]
    days = [str(date(2027, 1, 1) + timedelta(weeks=week)) for week in range(len(ids))]
    rows = [row.format(day=day, id=uuid) for day, uuid in zip(days, ids, strict=True)]
    assert json.loads(calendar_body("\n".join([header, *rows]))) == [[day, day, "Closed"] for day in days]


@pytest.mark.parametrize(
    "text",
    [
        "2027-12-24 - 31 Closed",
        "2027-12-24-31",
        "2027-12-24/25",
        "2027-12-24, 25, 26",
        "2027-12-24 & 25 Christmas",
        "2027-12-24 to the 31st",
        "2027-12-24 31 Closed",
        "2027-12-24 +7",
        "2027-12-24.31",
        "2027-12-24 -> 31",
        "2027-12-24 - 1231",
        "2027-12-24 Fri - 31 Fri",
        "2027-12-24 Closed (24-31)",
        "2027-12-24 - 01-02",
        "2027-12-24 Closed until 2 Jan",
        "24.12.2027 bis 2. Januar",
        "24.-31.12.2027",
        "24.12.2027 - 2. Sonntag",
        "24 - 31 Dec 2027",
        "24, 25 Dec 2027",
    ],
)
def test_a_number_that_continues_a_date_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match=r"line 1: .* a number that may continue its date .*write a range as"):
        calendar_body(text)


@pytest.mark.parametrize(
    "text",
    [
        "date,is_holiday\n2027-01-01,1\n2027-01-02,0",
        "is_holiday,date\n0,2027-01-02\n1,2027-01-01",
        "date;name;free\n2027-01-01;New Year;WAHR\n2027-01-02;Fair;FALSCH",
        "date,closed\n2027-01-01,x\n2027-01-02,",
        "date,closed\n2027-01-01,yes\n2027-01-02,half\n2027-01-03,no",
        "date,kind\n2027-01-01,holiday\n2027-01-02,workday",
        "date,is_holiday\n2027-01-02,0",
        "2027-01-01 Y\n2027-01-02 N",
    ],
)
def test_a_column_of_flags_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest, match=r"has flags.*keep only the rows of the days to skip"):
        calendar_body(text)


def test_a_table_of_all_days_is_refused_unless_nothing_distinguishes_them() -> None:
    days = [date(2027, 1, 1) + timedelta(count) for count in range(365)]
    with pytest.raises(InvalidRequest, match="has a row for every day from 2027-01-01 to 2027-12-31"):
        calendar_body("date,holiday\n" + "".join(f"{day},{'Fair' * (day.day == 1)}\n" for day in days))
    assert len(json.loads(calendar_body("".join(f"{day},Closed\n" for day in days)))) == 365


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("2026-12-24,2027-01-02,Closed", "line 1: .* has two dates"),
        ("25 Dic 2026\n2027-01-01", "line 1: .* is not a date"),
        ("date,name\n25 Dic 2026,Christmas\n2027-01-01,New Year", "line 2: .* is not a date"),
        ("01.01.27 Neujahr für alle", "line 1: .* für alle' is not a date .*four digits"),
        ("2027-01-01 - 1 Februar", "line 1: .* has a second date"),
        ("Name;Von;Bis\nFerien;24.12.2027;########", "line 2: .* has ### instead of a value"),
        ("Datum;Name\n########;Neujahr\n08.03.2027;Frauentag", "line 2: .* has ### instead of a value"),
        ("Christmas,12/25/2026", "line 1: .* is ambiguous"),
        ("Christmas,2026-12-25\nEaster,soon", "line 2: .* is not a date"),
        ("Holidays as of 2026-10-01\n2026-12-25", "line 1: .* may be a title"),
        ("date,name\n2026-12-25,Christmas\nExported 2026-10-01,", "line 3: .* may be a title"),
        ("Exported;2026-10-01\nDatum;Name\n25.12.2026;Christmas", "line 1: .* is above the header"),
        ("date,name\nEaster,soon\n2026-12-25,Christmas", "line 2: .* is not a date"),
        ("date,name,last updated\n2027-01-01,New Year,2027-07-28", "line 2: .* has two dates"),
        ("date,name,moved to\n2027-01-01,New Year,2027-07-28", "line 2: .* has two dates"),
        ("start,end (exclusive)\n2027-01-01,2027-01-02", "line 2: .* has two dates"),
        (",date,name,added\n,2026-12-25,Christmas,2026-01-01", "line 2: .* has two dates"),
        ("2026-12-28 for Christmas, 2026-12-26", "line 1: .* has two dates"),
        ("2026-12-24,Party #1,2026-12-26", "line 1: .* has two dates"),
        ('2026-12-24,"Party\n2026-12-26,Fair', "line 1: .*close the quotation mark"),
        ('2026-12-24,Party # a,"b\n2026-12-26,Fair', "line 1: .*close the quotation mark"),
        ('2026-12-24,"Two\nlines"\n\nsoon', "line 4: 'soon' is not a date"),
        ("from,to\n2026-12-24,46388", "line 2: .* has no date in the column 'to'"),
        ("added,from,to\n2026-10-01,24 Dec,2026-12-31", "line 2: .* has no date in the column 'from'"),
        ("date,days\n2026-12-24,5", "line 2: .* has a length instead of a last day"),
        ("2026-12-24,Closed,12/31/2026", "line 1: .* is ambiguous"),
        ("24.12.2026;Closed;31.12.26", "line 1: .* has a second date"),
        ("24.12. - 31.12.2026", "line 1: .* has a number that may continue"),
        ("2026-12-24 to Dec 26", "line 1: .* has a second date"),
        ("2026-12-24..", "line 1: .* has only one end of a range"),
        ("2026-12-24 for 2 weeks", "line 1: .* has only one end of a range"),
        ("2027-12-24,Closed,31", "line 1: .* has a number that may be a last day or a length"),
        ("Days off;;\n2027-01-01;New Year;1\n2027-12-24;Closed;8", "line 3: .* may be a last day or a length"),
        ("2027-12-25 yearly", "line 1: .* repeats, but a list has only the dates that it names"),
        ("2027-12-25 yearly Christmas", "line 1: .* repeats"),
        ("2027-12-25 Christmas (every year)", "line 1: .* repeats"),
        ("2027-12-24..2027-12-26,Closed,Annual", "line 1: .* repeats"),
        ("25.12.2027;Weihnachten;jährlich", "line 1: .* repeats"),
        ("2027-01-08 and every other Friday", "line 1: .* repeats"),
        ("date,name,is_recurring\n2027-12-25,Christmas,yes", "line 2: .* repeats"),
        ("2026-12-25\n2027-01-01\nChecked by Anna 2026-10-01", "line 3: .* may be a title"),
        ("2026-12-25,Christmas\nChecked by Anna,2026-10-01", "line 2: .* may be a title"),
        ("Christmas 2026-12-25\nLast updated: 2026-10-01", "line 2: .* may be a title"),
        ("name,date\nChristmas,2026-12-25\nExported on,2026-10-01", "line 3: .* may be a title"),
        ("2026-12-24T23:00:00Z", "line 1: .* is not a date"),
    ],
)
def test_an_ambiguous_or_invalid_line_is_rejected(text: str, error: str) -> None:
    with pytest.raises(InvalidRequest, match=error):
        calendar_body(text)
