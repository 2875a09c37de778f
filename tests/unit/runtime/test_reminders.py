"""When a lasting problem is due, and how it is worded."""

from __future__ import annotations

from collections.abc import Collection

import msgspec
import pytest

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.runtime.reminders.problems import TEXT_BYTES_MAX, MachineReport, describe
from meshcron.runtime.reminders.schedule import LastingProblem, ReminderSchedule

DISK = LastingProblem("nas", "disk", "full")


def sent_days(schedule: ReminderSchedule, absent: Collection[int] = (), silent: Collection[int] = ()) -> list[int]:
    days = []
    for day in range(120):
        schedule.limit_waits(day * DAY_US)
        problems = [] if day in absent or day in silent else [DISK]
        if due := schedule.observe(problems, ["nas"] if day in silent else [], day * DAY_US):
            schedule.record_acceptance(due, day * DAY_US)
            days.append(day)
    return days


@pytest.mark.parametrize(
    ("absent", "expected"),
    [
        ((), [1, 7, 30]),
        (range(1, 120, 2), []),
        (range(2, 4), [1, 7, 30]),
        (range(2, 20), [1, 21, 44]),
        (range(40, 69), [1, 7, 30]),
        (range(40, 71), [1, 7, 30, 72, 78, 101]),
    ],
)
def test_a_problem_must_last_a_day_and_is_new_after_30_days(absent: Collection[int], expected: list[int]) -> None:
    assert sent_days(ReminderSchedule(), absent) == expected


def test_an_urgent_problem_is_sent_at_once_and_only_once() -> None:
    schedule, refused, hours = ReminderSchedule(), LastingProblem("", "refused pc", "too old", is_urgent=True), []
    for hour in range(40 * 24):
        if due := schedule.observe([refused], [], hour * HOUR_US):
            schedule.record_acceptance(due, hour * HOUR_US)
            hours.append(hour)
    assert hours == [0]


def test_the_problem_of_a_silent_machine_is_neither_sent_nor_forgotten() -> None:
    assert sent_days(ReminderSchedule(), silent=range(2, 60)) == [1, 60, 83]


def test_problems_that_began_within_six_hours_share_their_messages() -> None:
    schedule, began, messages = ReminderSchedule(), {"a": 0, "b": 6, "c": 7}, []
    for hour in range(8 * 24):
        problems = [LastingProblem(name, "disk", "full") for name, first in began.items() if hour >= first]
        if due := schedule.observe(problems, [], hour * HOUR_US):
            schedule.record_acceptance(due, hour * HOUR_US)
            messages.append((hour, [one.machine for one in due]))
    assert messages == [(24, ["a", "b"]), (31, ["c"]), (168, ["a", "b"]), (175, ["c"])]


def test_a_clock_that_was_years_ahead_delays_no_message() -> None:
    schedule = ReminderSchedule()
    schedule.observe([DISK], [], 3650 * DAY_US)
    assert sent_days(schedule) == [1, 7, 30]


def test_a_schedule_and_a_report_without_their_optional_fields_are_read() -> None:
    stored = b'[{"machine":"nas","subject":"disk","due_wall_us":432000000000,"sent":2,"absent_since_wall_us":0}]'
    assert sent_days(ReminderSchedule(stored)) == [5]
    report = b'{"disk":"a","crashes":"b","api_certificate":"c","page_certificate":"d","spare_python":"e"}'
    assert [one.text for one in msgspec.json.decode(report, type=MachineReport).problems("nas")] == list("abcde")


def test_a_reported_text_is_one_short_line_under_the_name_of_its_machine() -> None:
    [line] = describe(MachineReport(disk="full\non db1: " + "x" * 10_000).problems("pc")).splitlines()
    assert line.startswith("on pc: full on db1: x")
    assert len(line.removeprefix("on pc: ").encode()) == TEXT_BYTES_MAX


def test_a_message_lists_20_machines_and_20_problems() -> None:
    names = [f"pc{number:02}" for number in range(25)]
    assert describe(LastingProblem(name, "disk", "full") for name in names).endswith("pc19, and 5 more: full")
    assert describe(LastingProblem("", name, name) for name in names).splitlines() == [*names[:20], "and 5 more"]
