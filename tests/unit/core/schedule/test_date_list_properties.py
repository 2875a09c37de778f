"""Random lists and tables of dates. The generator knows which days it has written."""

from __future__ import annotations

import csv
import io
import json
from datetime import date, timedelta
from random import Random

import pytest

from meshcron.core.schedule.calendars import calendar_body
from meshcron.errors import InvalidRequest
from meshcron.files import shown_text

SEEDS = range(4)
FILES_PER_SEED = 300

FORMATS = ["{0}", "{0:%Y%m%d}", "{0.year}/{0.month}/{0.day}", "{0:%d.%m.%Y}", "{0.day} {0:%b %Y}", "{0:%B %d, %Y}"]
UNREADABLE_FORMATS = ["{0:%m/%d/%Y}", "{0:%d.%m.%y}", "{0:%d-%m-%Y}", "{0:%d-%b-%y}", "{0:%d %B}", "{0}T09:00:00Z"]
RANGE_LINKS = ["..", " - ", " \u2013 ", " to ", " through ", " bis "]
OTHER_LINKS = [" ", ", ", " and ", " & ", "; ", " -> ", " jusqu'au ", " Closed until ", "\t", ""]
NAMES = ["Fair", "No\u00ebl", "a; b", "a, b", 'The "Fair"', "Two\nlines", "Party #1", "C# day", "Q4", "a|b", ""]
END_TITLES = ["to", "until", "End date", "stop", "bis"]
OTHER_TITLES = ["last updated", "observed", "moved to", "note", ""]
TITLE_ROWS = ["Holidays 2027", "# as of 2020-02-02, 2020-03-03", ""]
ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "cp1252"]


class File:
    """A random file. Unless it is `clean`, it may have what the reader cannot understand."""

    def __init__(self, random: Random, *, clean: bool) -> None:
        self.random, self.clean = random, clean
        self.format = random.choice(FORMATS)
        self.days: set[date] = set()
        lines = random.sample(TITLE_ROWS, random.randrange(3))
        if self.is_odd():
            lines.append(f"Exported {self.written(self.new_span()[0])}")
        body = self.table() if random.random() < 0.6 else self.plain_list()
        self.text = "\n".join([*lines, body])

    def is_odd(self) -> bool:
        return not self.clean and self.random.random() < 0.12

    def new_span(self) -> tuple[date, date]:
        first = date(2027, 1, 1) + timedelta(self.random.randrange(700))
        return first, first + timedelta(self.random.choice([0, 1, 7, 40]))

    def written(self, day: date) -> str:
        self.days.add(day)
        return (self.random.choice(UNREADABLE_FORMATS) if self.is_odd() else self.format).format(day)

    def mean_range(self, first: date, last: date) -> None:
        self.days.update(first + timedelta(count) for count in range((last - first).days))

    def dates(self) -> str:
        """A date, a range, or two dates."""
        first, last = self.new_span()
        if first == last:
            return self.written(first)
        if self.is_odd():
            return self.written(first) + self.random.choice(OTHER_LINKS) + self.written(last)
        self.mean_range(first, last)
        end = self.written(last)
        return (
            self.written(first)
            + self.random.choice(RANGE_LINKS[: 2 if self.clean else None])
            + (str(last.day) if self.is_odd() and last.day != first.day else end)
        )

    def plain_list(self) -> str:
        layout = self.random.choice(["{dates} {name}", "{dates}\t{name}", "{name}: {dates}", "{dates} # 2020-02-02"])
        names = [name for name in NAMES if name and "\n" not in name]
        rows = range(self.random.randint(1, 5))
        return "\n".join(layout.format(dates=self.dates(), name=self.random.choice(names)) for _ in rows)

    def table(self) -> str:
        random = self.random
        columns = ["from", "name", *random.sample(["end", "number"], random.randrange(3)), *["other"] * self.is_odd()]
        random.shuffle(columns)
        titles = {"end": random.choice(END_TITLES), "other": random.choice(OTHER_TITLES)}
        has_header = not self.is_odd()
        rows = [[titles.get(column, column) for column in columns]] * has_header
        for number in range(1, random.randint(2, 6)):
            cells = {"name": random.choice(NAMES), "number": str(number)}
            if "end" in columns:
                first, last = self.new_span()
                self.mean_range(first, last)
                cells |= {"from": self.written(first), "end": self.written(last) if last > first else ""}
            else:
                cells["from"] = self.dates()
            if "other" in columns:
                cells["other"] = self.written(self.new_span()[0])
            rows += [[cells[column] for column in columns], *[[""] * len(columns)] * (random.random() < 0.1)]
        output = io.StringIO()
        quoting = random.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
        csv.writer(output, delimiter=random.choice(",;\t|"), quoting=quoting, lineterminator="\n").writerows(rows)
        return output.getvalue()

    def read(self) -> set[date]:
        """The days of the calendar, after the file was saved with any line ending and encoding."""
        saved = self.text.replace("\n", self.random.choice(["\n", "\r\n", "\r"])).encode(self.random.choice(ENCODINGS))
        days = set()
        for first, last, _ in json.loads(calendar_body(shown_text(saved))):
            ordinals = range(date.fromisoformat(first).toordinal(), date.fromisoformat(last).toordinal() + 1)
            days.update(map(date.fromordinal, ordinals))
        return days


@pytest.mark.parametrize("seed", SEEDS)
def test_every_date_outside_comments_is_among_the_days_or_the_file_is_refused(seed: int) -> None:
    """No other day is among them either."""
    random, hints = Random(seed), []
    for _ in range(FILES_PER_SEED):
        file = File(random, clean=False)
        try:
            assert file.read() == file.days, file.text
        except InvalidRequest as error:
            hints.append(error.hint)
    assert all(hints)
    assert FILES_PER_SEED / 5 < len(hints) < FILES_PER_SEED * 4 / 5


@pytest.mark.parametrize("seed", SEEDS)
def test_a_clean_file_gives_its_days_however_it_was_saved(seed: int) -> None:
    random = Random(seed)
    for _ in range(FILES_PER_SEED):
        file = File(random, clean=True)
        assert file.read() == file.days, file.text
