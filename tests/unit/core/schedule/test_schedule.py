"""Parsing schedules, searching their ticks forward and backward, rejecting invalid ones, and explaining them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import islice
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.core.schedule.cron_search import CronMatcher
from meshcron.core.schedule.schedule import check_fires, crontab_days_matter, explain, next_n, parse
from meshcron.errors import InvalidSchedule

SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)  # on 32 bits, `fromtimestamp` ends in 2038


def us(text: str, zone: str = "UTC", fold: int = 0) -> int:
    """Convert a local time such as `2026-03-29 02:00` in the zone to microseconds since 1970."""
    moment = datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone), fold=fold)
    return int(moment.timestamp()) * SECOND_US


def local_times(ticks: list[int], zone: str = "UTC") -> list[str]:
    """Format ticks as local times in the zone, with the UTC offset."""
    return [datetime.fromtimestamp(tick // SECOND_US, ZoneInfo(zone)).strftime("%m-%d %H:%M:%S%z") for tick in ticks]


# --- cron fields ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "ticks"),
    [
        ("30 * * * *", ["01-01 00:30:00", "01-01 01:30:00", "01-01 02:30:00"]),
        ("0 30 * * * *", ["01-01 00:30:00", "01-01 01:30:00", "01-01 02:30:00"]),
        ("*/20 * * * * *", ["01-01 00:00:20", "01-01 00:00:40", "01-01 00:01:00"]),
        ("7-7 * * * *", ["01-01 00:07:00", "01-01 01:07:00", "01-01 02:07:00"]),
        ("0 0 13 * FRI", ["01-02 00:00:00", "01-09 00:00:00", "01-13 00:00:00"]),
        ("0 0 */1 * FRI", ["01-02 00:00:00", "01-09 00:00:00", "01-16 00:00:00"]),
        ("0 0 13 * ?", ["01-13 00:00:00", "02-13 00:00:00", "03-13 00:00:00"]),
        ("0 0 31 2 MON", ["02-02 00:00:00", "02-09 00:00:00", "02-16 00:00:00"]),
        ("0 0 L * *", ["01-31 00:00:00", "02-28 00:00:00", "03-31 00:00:00"]),
        ("0 0 * * L5", ["01-30 00:00:00", "02-27 00:00:00", "03-27 00:00:00"]),
        ("0 0 * * FRI#2,MON", ["01-05 00:00:00", "01-09 00:00:00", "01-12 00:00:00"]),
        ("0 0 13 * FRI#2", ["01-09 00:00:00", "01-13 00:00:00", "02-13 00:00:00"]),
        ("0 0 * * 7", ["01-04 00:00:00", "01-11 00:00:00", "01-18 00:00:00"]),
        ("@minutely", ["01-01 00:01:00", "01-01 00:02:00", "01-01 00:03:00"]),
        ("@hourly", ["01-01 01:00:00", "01-01 02:00:00", "01-01 03:00:00"]),
        ("@daily", ["01-02 00:00:00", "01-03 00:00:00", "01-04 00:00:00"]),
        ("@midnight", ["01-02 00:00:00", "01-03 00:00:00", "01-04 00:00:00"]),
        ("@weekly", ["01-04 00:00:00", "01-11 00:00:00", "01-18 00:00:00"]),
        ("@monthly", ["02-01 00:00:00", "03-01 00:00:00", "04-01 00:00:00"]),
        ("@Every 90s", ["01-01 00:01:30", "01-01 00:03:00", "01-01 00:04:30"]),
        ("TZ=Asia/Tokyo 0 0 * * *", ["01-01 15:00:00", "01-02 15:00:00", "01-03 15:00:00"]),
        ("  CRON_TZ=Asia/Tokyo\t@daily ", ["01-01 15:00:00", "01-02 15:00:00", "01-03 15:00:00"]),
    ],
)
def test_each_schedule_form_gives_the_expected_next_three_ticks(text: str, ticks: list[str]) -> None:
    """Each case lists the first three ticks after midnight UTC on Thursday, 1 January 2026."""
    start = us("2026-01-01 00:00")
    assert local_times(next_n(parse(text, anchor_us=start), start, 3)) == [f"{tick}+0000" for tick in ticks]


def test_yearly_and_leap_day_schedules_find_their_next_tick() -> None:
    """The search for a leap day skips 2100, which is not a leap year."""
    assert parse("@yearly").next_after(us("2026-01-01 00:00")) == us("2027-01-01 00:00")
    assert parse("@annually").next_after(us("2026-01-01 00:00")) == us("2027-01-01 00:00")
    assert parse("0 0 29 2 *").next_after(us("2026-01-01 00:00")) == us("2028-02-29 00:00")
    assert parse("0 0 29 2 *").next_after(us("2096-02-29 00:00")) == us("2104-02-29 00:00")
    assert parse("0 0 * 2 MON#5").next_after(us("2072-02-29 00:00")) == us("2112-02-29 00:00")


def test_a_tick_at_exactly_the_given_time_counts_as_the_latest_tick_and_not_the_next() -> None:
    """At noon, `latest_before` returns the tick of noon, and `next_after` returns that of the next day. The same holds
    for a fraction of a second after noon."""
    daily, noon = parse("0 12 * * *"), us("2026-06-01 12:00")
    assert daily.next_after(noon - 1) == noon
    assert daily.next_after(noon) == daily.next_after(noon + 999_999) == noon + DAY_US
    assert daily.latest_before(noon, 0) == daily.latest_before(noon + 999_999, 0) == noon
    assert daily.latest_before(noon - 1, 0) == noon - DAY_US
    assert daily.latest_before(noon, noon) is None
    assert daily.latest_before(noon, noon - 1) == noon
    assert daily.latest_before(noon, noon + 1) is None
    assert daily.latest_before(noon + DAY_US - 1, noon) is None


@pytest.mark.parametrize("text", ["0 0 * * *", "*/5 * * * *", "TZ=Pacific/Apia 0 0 L * *", "TZ=America/Lima 0 0 * * *"])
@pytest.mark.parametrize("instant", [-(10**30), -1, 0, 1, us("9899-12-31 23:59"), us("9950-01-01 00:00"), 10**30])
def test_ticks_stay_between_1970_and_9900_for_any_input_time(text: str, instant: int) -> None:
    schedule = parse(text)
    tick = schedule.next_after(instant)
    assert tick is None or max(instant, -1) < tick < us("9900-01-01 00:00")
    assert (tick is None) == (instant >= us("9899-12-31 23:59"))
    latest = schedule.latest_before(instant, -(10**30))
    assert latest is None or 0 <= latest <= instant
    assert latest is None if instant < 0 else latest is not None or instant < us("1970-01-02 00:00")


def test_counting_ticks_stops_at_the_given_limit() -> None:
    """A day has 288 five-minute ticks. The count is returned if the limit is 288, and is None if it is lower."""
    schedule, start = parse("*/5 * * * *"), us("2026-06-01 00:00")
    assert schedule.count_between(start, start + DAY_US, 288) == 288
    assert schedule.count_between(start, start + DAY_US, 287) is None
    assert schedule.count_between(start - 1, start, 1) == 1
    assert schedule.count_between(start, start, 1) == 0
    assert schedule.count_between(start + DAY_US, start, 1) == 0
    with patch.object(CronMatcher, "next", autospec=True, side_effect=CronMatcher.next) as search_mock:
        later = start + 5000 * DAY_US  # no tick of that time is cached yet
        assert schedule.count_between(later, later + 1000 * DAY_US, 10) is None
    assert search_mock.call_count == 11


def test_a_schedule_can_be_searched_by_several_threads_at_once() -> None:
    schedule, start = parse("*/5 * * * *"), us("2026-06-01 00:00")

    def walk(offset: int) -> list[int]:
        return next_n(schedule, start + offset * DAY_US, 500)

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(walk, range(8))) == [walk(offset) for offset in range(8)]


def test_schedules_are_immutable_and_compare_by_value() -> None:
    assert parse("H 3 * * *", name="a") == parse("H 3 * * *", name="a")
    assert parse("H H * * *", name="a") != parse("H H * * *", name="b")
    with pytest.raises(AttributeError):
        parse("@daily").timezone = "Europe/Berlin"  # type: ignore[misc]


# --- clocks that change -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "zone", "start", "ticks"),
    [
        # a fixed time in the gap: at its end, and unchanged on the days before and after
        ("30 2 * * *", "Europe/Berlin", "2026-03-28 00:00", ["03-28 02:30:00+0100", "03-29 03:00:00+0200"]),
        ("30 2 * * *", "Europe/Berlin", "2026-03-29 03:00", ["03-30 02:30:00+0200", "03-31 02:30:00+0200"]),
        # several slots in the gap, and one where it ends: one tick
        ("15,45 2 * * *", "America/New_York", "2026-03-08 00:00", ["03-08 03:00:00-0400", "03-09 02:15:00-0400"]),
        ("0 2,3 * * *", "America/New_York", "2026-03-08 00:00", ["03-08 03:00:00-0400", "03-09 02:00:00-0400"]),
        ("* 30 2 * * *", "Europe/Berlin", "2026-03-29 00:00", ["03-29 03:00:00+0200", "03-30 02:30:00+0200"]),
        # midnight is in the gap: the day's run is at one
        ("@daily", "America/Havana", "2026-03-07 12:00", ["03-08 01:00:00-0400", "03-09 00:00:00-0400"]),
        # half an hour
        ("15 2 * * *", "Australia/Lord_Howe", "2026-10-04 00:00", ["10-04 02:30:00+1100", "10-05 02:15:00+1100"]),
        # a skipped day: the run of the 30th is at midnight on the 31st, which also has its own run
        ("0 9 * * *", "Pacific/Apia", "2011-12-29 08:00", ["12-29 09:00:00-1000", "12-31 00:00:00+1400"]),
        ("0 9 * * *", "Pacific/Apia", "2011-12-31 00:00", ["12-31 09:00:00+1400", "01-01 09:00:00+1400"]),
        # a real-time schedule has no ticks in the gap
        ("*/30 2 * * *", "Europe/Berlin", "2026-03-28 02:30", ["03-30 02:00:00+0200", "03-30 02:30:00+0200"]),
        ("*/30 * * * *", "Europe/Berlin", "2026-03-29 01:00", ["03-29 01:30:00+0100", "03-29 03:00:00+0200"]),
        ("0 */2 * * *", "Europe/Berlin", "2026-03-29 00:00", ["03-29 04:00:00+0200", "03-29 06:00:00+0200"]),
        # a fixed time that occurs twice: only the first
        ("30 2 * * *", "Europe/Berlin", "2026-10-25 00:00", ["10-25 02:30:00+0200", "10-26 02:30:00+0100"]),
        ("0,30 1 * * *", "America/New_York", "2026-11-01 01:00", ["11-01 01:30:00-0400", "11-02 01:00:00-0500"]),
        ("45 1 * * *", "Australia/Lord_Howe", "2026-04-05 00:00", ["04-05 01:45:00+1100", "04-06 01:45:00+1030"]),
        # a real-time schedule: both
        ("30 * * * *", "Europe/Berlin", "2026-10-25 02:00", ["10-25 02:30:00+0200", "10-25 02:30:00+0100"]),
        ("*/30 2 * * *", "Europe/Berlin", "2026-10-25 02:30", ["10-25 02:00:00+0100", "10-25 02:30:00+0100"]),
        ("@hourly", "Australia/Lord_Howe", "2026-04-05 00:30", ["04-05 01:00:00+1100", "04-05 02:00:00+1030"]),
    ],
)
def test_ticks_follow_the_documented_rules_at_daylight_saving_changes(
    text: str, zone: str, start: str, ticks: list[str]
) -> None:
    """docs/reference/schedules.md says what happens to a local time that is skipped or occurs twice. Each case lists
    the next two ticks around such a change."""
    # If the local time `start` occurs twice, it means the first occurrence.
    assert local_times(next_n(parse(text, timezone=zone), us(start, zone), 2), zone) == ticks


def test_a_daily_job_runs_only_once_in_the_hour_that_repeats_when_summer_time_ends() -> None:
    """The clocks go back, so 02:30 occurs twice. Seen from the second 02:10, the first 02:30 is the latest tick, and
    the next tick is on the following day."""
    schedule = parse("30 2 * * *", timezone="Europe/Berlin")
    again, first = us("2026-10-25 02:10", "Europe/Berlin", fold=1), us("2026-10-25 02:30", "Europe/Berlin")
    assert schedule.next_after(again) == us("2026-10-26 02:30", "Europe/Berlin")
    assert schedule.latest_before(again, 0) == first


# --- the other forms --------------------------------------------------------------------------------------------------


def test_an_interval_schedule_counts_from_the_creation_of_its_job() -> None:
    """The ticks of `@every` are whole periods from the job's creation time, rounded down to a second. There are also
    ticks before that time, in case the clock steps back."""
    anchor = us("2026-06-01 10:00") + 10 * SECOND_US
    schedule = parse("@every 1h30m", anchor_us=anchor + 654_321)
    first, period = anchor + 5400 * SECOND_US, 5400 * SECOND_US
    assert schedule.next_after(anchor) == schedule.next_after(first - 1) == first
    assert schedule.next_after(anchor - 1) == anchor
    assert schedule.next_after(anchor - period - 1) == anchor - period
    assert schedule.next_after(first) == first + period
    assert schedule.latest_before(first - 1, anchor) is None
    assert schedule.latest_before(first, 0) == first
    assert schedule.latest_before(first + 10 * period - 1, first) == first + 9 * period
    assert schedule.latest_before(first + period - 1, first) is None
    assert schedule.count_between(anchor, first + 10**9 * period, 1) == 10**9 + 1
    assert schedule.count_between(first, first + 5 * period, 1) == 5
    assert schedule.count_between(first + period, first, 1) == 0
    assert schedule.count_between(anchor, first - 1, 1) == 0
    assert (schedule.kind, schedule.follows_wall_clock) == ("every", False)


@given(
    period=st.integers(1, 100_000),
    anchor=st.integers(0, 2 * 10**15),
    after=st.integers(-(10**13), 10**13),
    span=st.integers(0, 10**11),
)
@settings(max_examples=200, database=None)
def test_the_next_tick_last_tick_and_tick_count_of_an_interval_schedule_are_consistent(
    period: int, anchor: int, after: int, span: int
) -> None:
    """For random `@every` schedules and time ranges, `next_after` finds the first tick and `latest_before` finds the
    last. `count_between` must return the number of ticks from the first to the last."""
    schedule, after = parse(f"@every {period}s", anchor_us=anchor), anchor + after
    upto = after + span
    count, first = schedule.count_between(after, upto, 1), schedule.next_after(after)
    last = schedule.latest_before(upto, after)
    assert count is not None
    assert first is not None
    assert first > after
    assert (count == 0) == (last is None) == (first > upto)
    if last is not None:
        assert after < last <= upto
        assert last - first == (count - 1) * period * SECOND_US
        assert schedule.next_after(last) == last + period * SECOND_US > upto


def test_a_one_time_schedule_has_exactly_one_tick() -> None:
    """The UTC offset in the `@at` text decides the time. The job's time zone does not matter."""
    schedule, at_us = parse("@at 2026-06-01T12:00:00+02:00", timezone="Asia/Tokyo"), us("2026-06-01 10:00")
    assert (schedule.next_after(at_us - 1), schedule.next_after(at_us)) == (at_us, None)
    assert (schedule.latest_before(at_us - 1, 0), schedule.latest_before(at_us + DAY_US, 0)) == (None, at_us)
    assert schedule.latest_before(at_us + DAY_US, at_us) is None
    assert schedule.count_between(0, at_us, 5) == 1
    assert schedule.count_between(at_us, at_us + DAY_US, 5) == 0
    assert (schedule.kind, schedule.follows_wall_clock) == ("at", True)


@pytest.mark.parametrize(("text", "kind"), [("@manually", "manual"), ("@reboot", "reboot")])
def test_manual_and_reboot_schedules_are_valid_without_ticks(text: str, kind: str) -> None:
    schedule = parse(text)
    assert (schedule.kind, schedule.next_after(0), schedule.latest_before(10**18, 0)) == (kind, None, None)
    assert schedule.count_between(0, 10**18, 0) == 0
    check_fires(schedule, 0)


# --- zones ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "timezone", "zone"),
    [
        ("@daily", "", "UTC"),
        ("@daily", "Asia/Tokyo", "Asia/Tokyo"),
        ("TZ=Asia/Tokyo @daily", "", "Asia/Tokyo"),
        ("CRON_TZ=Asia/Tokyo @daily", "Asia/Tokyo", "Asia/Tokyo"),
        ("TZ=Asia/Tokyo @every 1h", "", "Asia/Tokyo"),
        ("@manually", "Asia/Tokyo", "Asia/Tokyo"),
    ],
)
def test_the_time_zone_comes_from_the_prefix_or_the_job_or_is_utc(
    text: str, timezone: str, zone: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine's own time zone is never used. The schedule's text is kept as it was given."""
    monkeypatch.setenv("TZ", "America/New_York")
    schedule = parse(text, timezone=timezone)
    assert (schedule.timezone, schedule.text) == (zone, text)


# --- refusals ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "column", "why"),
    [
        ("", 1, "the schedule is empty"),
        (" \t ", 4, "the schedule is empty"),
        ("TZ=UTC", 7, "the schedule is empty"),
        ("x" * 257, 257, "a schedule has at most 256 characters"),
        ("0 0 * * *\n", 10, "the character '\\n' is not allowed in a schedule"),
        ("0 0 * *\u00a0*", 8, "the character U+00A0 (no-break space) is not allowed in a schedule"),
        ("0 0 * * 1\u20135", 10, "the character U+2013 (en dash) is not allowed in a schedule"),
        ("0 0 * * \ud800", 9, "the character '\\ud800' is not allowed in a schedule"),
        ("0 0 * * \0", 9, "the character '\\x00' is not allowed in a schedule"),
        ("60 * * * *", 1, "minute 60 is above 59"),
        ("  TZ=UTC  60 * * * *", 11, "minute 60 is above 59"),
        ("TZ= 0 0 * * *", 4, "the name of the time zone is missing"),
        ("TZ=Europe/Paradise 0 0 * * *", 4, "unknown time zone 'Europe/Paradise'"),
        ("CRON_TZ=localtime 0 0 * * *", 9, "'localtime' is not the same time zone on every machine"),
        ("tz=UTC 0 0 * * *", 1, "'tz=UTC' is not a valid second"),
        ("TZ=UTC TZ=UTC 0 0 * * *", 8, "'TZ=UTC' is not a valid second"),
        ("@", 1, "@ is not a known schedule"),
        ("@dayly", 1, "@dayly is not a known schedule"),
        ("@daily 5", 8, "nothing may follow @daily"),
        ("@reboot\tnow", 9, "nothing may follow @reboot"),
        ("@every", 7, "the duration is missing"),
        ("TZ=UTC @every 1h 30m", 17, "a number is missing in the duration"),
        ("@every 500ms", 8, "500ms is less than one second"),
        ("@at", 4, "the time is missing"),
        ("@at tomorrow", 5, "'tomorrow' is not a time"),
        ("@at 2026-02-30T00:00:00Z", 13, "day 30 is not 1-28"),
        ("H * * * *", 1, "H spreads jobs by their names, but no name was given"),
    ],
)
def test_an_invalid_schedule_is_rejected_with_a_reason_and_a_column(text: str, column: int, why: str) -> None:
    """The column counts from 1 in the original text, including its prefix and whitespace."""
    with pytest.raises(InvalidSchedule) as refused:
        parse(text)
    assert (refused.value.field, refused.value.column, refused.value.why) == ("schedule", column, why)


def test_an_unknown_or_conflicting_time_zone_is_rejected() -> None:
    """An unknown zone of the job is an error in the field `timezone`. A prefix that conflicts with it is an error in
    `schedule`."""
    with pytest.raises(InvalidSchedule) as refused:
        parse("0 0 * * *", timezone="Europe/Paradise")
    assert (refused.value.field, refused.value.column) == ("timezone", 0)
    with pytest.raises(InvalidSchedule) as refused:
        parse("TZ=Asia/Tokyo 0 0 * * *", timezone="Europe/Berlin")
    assert (refused.value.field, refused.value.column) == ("schedule", 4)
    assert refused.value.why == "the time zone Asia/Tokyo differs from the job's, Europe/Berlin"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("0 0 30 2 *", "never fires: none of its months has that day"),
        ("0 0 31 4,6,9,11 *", "never fires: none of its months has that day"),
        ("TZ=America/New_York */10 2 * 3 SUN#2", "never fires: the clocks of America/New_York always skip the time"),
        ("@at 2020-01-01T00:00:00Z", "the time has passed"),
        ("@at 2026-06-01T00:00:00Z", "the time has passed"),
    ],
)
def test_a_schedule_that_never_fires_is_rejected(text: str, why: str) -> None:
    """Such a schedule parses, but `check_fires` rejects it as of 1 June 2026."""
    schedule = parse(text)
    with pytest.raises(InvalidSchedule) as refused:
        check_fires(schedule, us("2026-06-01 00:00"))
    assert (refused.value.field, refused.value.column, refused.value.why) == ("schedule", 0, why)


@pytest.mark.parametrize(
    "text", ["0 0 29 2 *", "0 0 31 2 MON", "0 0 * 2 MON#5", "0 0 L 2 *", "30 2 * 3 SUN#2", "@every 36525d", "@daily"]
)
def test_a_schedule_that_fires_rarely_is_accepted(text: str) -> None:
    """Some of these schedules fire only once in 28 years."""
    check_fires(parse(text, timezone="America/New_York"), us("2026-06-01 00:00"))


# --- for people -------------------------------------------------------------------------------------------------------


def test_explaining_a_schedule_returns_its_description_and_its_next_five_ticks() -> None:
    """The web UI shows this explanation before a job is saved. It also contains the full cron expression, with the
    placeholder `H` replaced by its value."""
    start = us("2026-03-28 12:00", "Europe/Berlin")
    explained = explain(parse("TZ=Europe/Berlin 30 2 * * *"), start)
    assert explained.words == "At 02:30"
    assert local_times(list(explained.next_us[:2]), "Europe/Berlin") == ["03-29 03:00:00+0200", "03-30 02:30:00+0200"]
    assert len(explained.next_us) == 5
    assert (explained.timezone, explained.kind, explained.follows_wall_clock) == ("Europe/Berlin", "cron", True)
    assert explained.expression == "0 30 2 * * *"
    assert explain(parse("H 3 * * *", name="backup"), start).expression == "0 2 3 * * *"


@pytest.mark.parametrize(
    ("text", "description", "ticks"),
    [
        ("@daily", "At 00:00", 5),
        ("@every 1h30m", "Every 1 hour 30 minutes", 5),
        ("TZ=UTC  @at  2030-01-31 18:00:00Z ", "Once, at 2030-01-31 18:00:00Z", 1),
        ("@at 2020-01-31T18:00:00Z", "Once, at 2020-01-31T18:00:00Z", 0),
        ("@manually", "Only when run manually", 0),
        ("@reboot", "When a machine boots, on that machine", 0),
    ],
)
def test_every_schedule_form_has_a_description_and_up_to_five_next_ticks(
    text: str, description: str, ticks: int
) -> None:
    explained = explain(parse(text), us("2026-06-01 00:00"))
    assert (explained.words, len(explained.next_us)) == (description, ticks)


def test_jobs_with_the_same_schedule_text_share_one_parsed_schedule() -> None:
    """The exception is a schedule with the placeholder `H`, whose value is derived from the name of each job."""
    assert parse("0 3 * * *", name="a") is parse("0 3 * * *", name="b")
    assert parse("H H * * *", name="a") == parse("H H * * *", name="a")
    assert parse("H H * * *", name="a") != parse("H H * * *", name="b")
    assert parse("0 3 * * *", timezone="Europe/Berlin").timezone == "Europe/Berlin"


CRONTAB_DAYS = [
    (
        "0 0 1-7 * */7",
        "between day 1 and 7 of the month, only on Sunday",
        "2027-01-03 2027-02-07 2027-03-07 2027-04-04",
    ),
    ("0 0 */2 * MON", "", "2026-12-21 2027-01-11 2027-01-25 2027-02-01"),
    ("0 0 */2 * FRI#2", "", "2027-04-09 2027-06-11 2027-07-09 2027-08-13"),
    ("0 0 L * */2", "", "2026-12-31 2027-01-31 2027-02-28 2027-07-31"),
    ("0 0 */2 * L5,MON", "", "2026-12-21 2026-12-25 2027-01-11 2027-01-25"),
    ("0 0 29 2 */7", "", "2032-02-29 2060-02-29 2088-02-29 2128-02-29"),
]


@pytest.mark.parametrize(("text", "words", "days"), CRONTAB_DAYS)
def test_the_crontab_days_option_combines_the_two_day_fields_as_cron_does(text: str, words: str, days: str) -> None:
    """If a day field begins with `*`, cron requires both day fields to match, so `0 0 1-7 * */7` means the first Sunday
    of the month. Without the option, a match of either field is enough."""
    start = us("2026-12-18 12:00")
    crontab = parse(text, crontab_days=True)
    ticks = next_n(crontab, start, 4)
    assert [f"{EPOCH + timedelta(microseconds=tick):%F}" for tick in ticks] == days.split()
    assert crontab.latest_before(ticks[3] - 1, 0) == ticks[2]
    assert words in crontab.describe()
    assert crontab_days_matter(crontab)
    assert next_n(parse(text), start, 4) != ticks


@given(
    st.sampled_from(["*", "*/2", "*/5,13", "1-7", "13", "1,15,29"]),
    st.sampled_from(["*", "*/2", "*/7", "1-5", "MON", "FRI,SUN"]),
    st.integers(us("2000-01-01"), us("2060-01-01")),
)
def test_crontab_days_agrees_with_debian_cron(day: str, weekday: str, start: int) -> None:
    """The oracle is cronsim, which implements the rules of Debian's cron and shares no code with meshcron."""
    text = f"0 0 {day} * {weekday}"
    search = CronSim(text, EPOCH + timedelta(seconds=start // SECOND_US))
    expected = [int(tick.timestamp()) * SECOND_US for tick in islice(search, 8)]
    assert next_n(parse(text, crontab_days=True), start - start % SECOND_US, 8) == expected


@pytest.mark.parametrize(
    "text", ["0 0 13 * FRI", "0 0 * * MON", "0 0 */2 * *", "0 0 1-7 * 0,*/7", "@daily", "@every 5s"]
)
def test_crontab_days_does_not_affect_unambiguous_schedules(text: str) -> None:
    """The two rules agree if no day field begins with `*`, or if only one day field is restricted."""
    assert parse(text, crontab_days=True) == parse(text)
    assert not crontab_days_matter(parse(text, crontab_days=True))


def test_day_fields_that_can_never_both_match_are_rejected() -> None:
    """The first of a month is never its second Friday, so the schedule is rejected like 30 February."""
    for text in ("0 0 */31 * FRI#2", "0 0 */28 1 FRI#3"):
        with pytest.raises(InvalidSchedule, match="never fires"):
            check_fires(parse(text, crontab_days=True), us("2026-12-18"))


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("@every 90s", 90),
        ("* * * * * *", 1),
        ("5-59/10 * * * *", 600),
        ("@hourly", 3600),
        ("*/7 * * * *", 0),
        ("*/10 */2 * * * *", 0),
        ("*/5 * * * 1", 0),
        ("0 */6 * * *", 0),
        ("@manually", 0),
    ],
)
def test_a_schedule_has_a_fixed_interval_only_if_its_ticks_are_always_evenly_spaced(text: str, seconds: int) -> None:
    """The spacing must also hold across a daylight saving change, so `0 */6 * * *` has no fixed interval in Berlin."""
    schedule = parse(text, timezone="Europe/Berlin")
    assert schedule.interval_us == seconds * SECOND_US
    if seconds:
        ticks = next_n(schedule, us("2026-03-29 00:59"), 100)
        assert ticks == list(range(ticks[0], ticks[-1] + 1, schedule.interval_us))


@pytest.mark.parametrize(
    ("schedule", "command"),
    [
        ("0 3 * * *", "/usr/local/bin/backup"),
        ("0 3 * * *", "backup"),
        ("0 3 * * mon", "root /usr/bin/backup --all"),
        ("*/5 * * * *", "cd /srv; ./poll >/dev/null 2>&1"),
        ("0 3 * * *", "~/backup.sh"),
        ("0 3 * * *", "LANG=C date"),
        ("0 0 3 * * *", "./backup"),
        ("@daily", "/usr/bin/backup"),
    ],
)
def test_a_schedule_followed_by_a_command_is_rejected_with_the_column_of_the_command(
    schedule: str, command: str
) -> None:
    with pytest.raises(InvalidSchedule) as raised:
        parse(f"{schedule} {command}")
    assert (raised.value.column, "in the job's command" in raised.value.hint) == (len(schedule) + 2, True)


@pytest.mark.parametrize("weekday", ["monday", "mon-fry", "/2", "8", "XYZ"])
def test_an_invalid_day_of_the_week_is_not_mistaken_for_a_command(weekday: str) -> None:
    with pytest.raises(InvalidSchedule, match="day of week"):
        parse(f"0 0 3 * * {weekday}")
