"""Targets for schedules, durations, instants, blackouts and calendars."""

from __future__ import annotations

from zoneinfo import ZoneInfo

from meshcron.core.schedule import blackouts, calendars, schedule
from meshcron.errors import MeshcronError
from meshcron.text import durations, sizes, times
from tests.fuzz.target import NOW_US, Target, argument_of, text_of, text_seeds

STARTS_US = {
    "": NOW_US,
    "Europe/Berlin": 1_806_192_000_000_000,
    "Australia/Lord_Howe": 1_806_762_000_000_000,
    "America/Havana": 1_824_940_000_000_000,
}
"""For each time zone, an instant near a change of its clocks."""

CALENDAR_ZONES = ("America/Havana", "Pacific/Kiritimati", "Etc/GMT+12")
"""A zone whose clocks change at midnight, and the extreme offsets."""

TYPED_DURATION_MAX_US = 10**15
"""A longer duration is written with more digits than can be typed."""


def check_ticks(parsed: schedule.Schedule, after_us: int) -> None:
    """The searches forward and backward agree on the next three ticks."""
    for _ in range(3):
        tick_us = parsed.next_after(after_us)
        if tick_us is None:
            return
        assert tick_us > after_us, "the next tick is not later"
        assert parsed.latest_before(tick_us, after_us) == tick_us, "latest_before misses a tick"
        assert parsed.latest_before(tick_us - 1, after_us) is None, "next_after skips a tick"
        after_us = tick_us


def check_schedule(data: bytes) -> bool:
    text = argument_of(data)
    is_accepted = [_check_schedule_in(text, zone, crontab_days=index % 2 == 1) for index, zone in enumerate(STARTS_US)]
    return any(is_accepted)


def _check_schedule_in(text: str, zone: str, *, crontab_days: bool) -> bool:
    try:
        parsed = schedule.parse(text, timezone=zone, name="job", anchor_us=NOW_US, crontab_days=crontab_days)
        schedule.check_fires(parsed, NOW_US)
    except MeshcronError:
        return False
    assert schedule.explain(parsed, NOW_US, 1).words
    assert parsed.interval_us >= 0
    check_ticks(parsed, STARTS_US[zone])
    if isinstance(parsed, schedule.CronSchedule) and not parsed.both_days and len(parsed.expression) <= 256:
        canonical = schedule.parse(parsed.expression, timezone=parsed.timezone)
        assert canonical.next_after(NOW_US) == parsed.next_after(NOW_US), "the canonical form has other ticks"
    return True


def check_quantity(data: bytes) -> bool:
    """Read the input as a size, as a duration and as an instant."""
    text = argument_of(data)
    size = sizes.size_bytes(text)
    assert size >= 0
    return any([size > 0, _check_duration(text), _check_instant(text)])


def _check_duration(text: str) -> bool:
    length_us = durations.microseconds(text)
    if length_us is None:
        return False
    for write in (durations.short, durations.rounded, durations.compact, durations.spaced, durations.in_words):
        write(length_us)
    if length_us <= TYPED_DURATION_MAX_US:
        assert durations.microseconds(durations.go_format(length_us)) == length_us
        assert durations.microseconds(durations.typed_format(length_us)) == length_us
    return True


def _check_instant(text: str) -> bool:
    try:
        wall_us = times.instant_us(text, ZoneInfo("Europe/Berlin"))
    except ValueError as error:
        assert str(error).startswith(("is not", "lies")), "the message is Python's"
        return False
    assert times.instant_us(times.instant_text(wall_us)) == wall_us
    return True


def check_days_off(data: bytes) -> bool:
    """Read the input as a blackout window and as a calendar."""
    text = text_of(data)
    return any([_check_blackout(text), _check_calendar(text)])


def _check_blackout(text: str) -> bool:
    try:
        blackouts.read_window(text)
    except MeshcronError:
        return False
    for zone in CALENDAR_ZONES:
        for now_us in STARTS_US.values():
            _check_end(blackouts.blackout_end((text,), zone, now_us), now_us)
    return True


def _check_calendar(text: str) -> bool:
    try:
        body = calendars.calendar_body(text)
    except MeshcronError:
        return False
    calendars.running_out("holidays", body, NOW_US)
    for zone in CALENDAR_ZONES:
        _check_end(calendars.holiday_end(body, zone, NOW_US), NOW_US)
    return True


def _check_end(named_end: tuple[str, int] | None, now_us: int) -> None:
    if named_end is not None:
        _, end_us = named_end
        assert end_us > now_us, "a current period has already ended"


SCHEDULES = [
    "0 3 * * *",
    "*/5 1-4 L JAN-MAR MON#2",
    "30 0 2 15W * ?",
    "H H(1-5) * * MON-FRI",
    "0 0 ~ * * L5",
    "0 9 LW * *",
    "0 0 */2 * 1",
    "@daily",
    "@every 1h30m",
    "@at 2030-01-01T10:00:00+01:00",
    "TZ=Europe/Berlin 30 2 * * 1-5; 0 9 * * 6,0",
]

QUANTITIES = ["1h30m", "+.5s", "2d3us", "1.5GiB", "2030-01-31T12:00:00.25+01:00", "2030-01-31"]

DAYS_OFF = [
    "Mon-Fri 08:00-18:00",
    "Sun 22:00-06:00",
    "2026-12-24..2027-01-09",
    "3 Jan 2027 through January 4, 2027 # 1st break",
    "# holidays\n2027-01-01..2027-01-09 New Year\n2027-05-01\n",
    'Date,End,Name\n2027-01-01,2027-01-05,"a, b"\n',
    "name,from,to\n,2027-01-02,2027-01-17\n",
    "24.12.2027;Eve\n",
]

TARGETS = {
    "schedules": Target(
        check_schedule,
        text_seeds(SCHEDULES),
        [
            "core.schedule.schedule",
            "core.schedule.schedule_forms",
            "core.schedule.cron",
            "core.schedule.cron_search",
            "core.schedule.words",
            "core.schedule.wall_clock",
        ],
    ),
    "quantities": Target(check_quantity, text_seeds(QUANTITIES), ["text.durations", "text.times", "text.sizes"]),
    "days_off": Target(
        check_days_off,
        text_seeds(DAYS_OFF),
        [
            "core.schedule.blackouts",
            "core.schedule.date_lists",
            "core.schedule.table_rows",
            "core.schedule.written_dates",
            "core.schedule.calendars",
        ],
    ),
}
