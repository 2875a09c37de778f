"""Formatting of times, durations and numbers in the web UI."""

from __future__ import annotations

from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Job
from meshcron.web.widgets.text import Times, exit_text, plural, schedule_words, span, took

NOW_US = 1_797_559_920 * SECOND_US
"""Friday, 18 December 2026, 03:12 in Berlin."""

BERLIN = Times(NOW_US, ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("us", "expected"),
    [
        (0, "0 ms"),
        (850_000, "850 ms"),
        (12 * SECOND_US, "12 s"),
        (59_600_000, "1 min"),
        (3 * MINUTE_US, "3 min"),
        (59 * MINUTE_US + 40 * SECOND_US, "1 h"),
        (65 * MINUTE_US, "1 h 05 min"),
        (11 * HOUR_US + 5 * MINUTE_US, "11 h"),
        (DAY_US, "1 day"),
        (4 * DAY_US, "4 days"),
    ],
)
def test_a_time_span_is_rounded_to_readable_units(us: int, expected: str) -> None:
    assert span(us) == expected


def test_a_run_duration_is_formatted_with_up_to_two_units() -> None:
    assert [took(us * SECOND_US) for us in (0, 12, 1404, 3900)] == ["0 ms", "12 s", "23 min 24 s", "1 h 5 min"]


def test_near_times_are_relative_and_far_ones_absolute() -> None:
    """The tooltip shows the exact time with its zone."""
    ahead = (7 * MINUTE_US, 2 * HOUR_US, 23 * HOUR_US, 6 * DAY_US, 20 * DAY_US)
    expected = [BERLIN.soon(NOW_US + us).partition(">")[2].removesuffix("</time>") for us in ahead]
    assert expected == ["in 7 min", "05:12", "Sat 02:12", "Thu 24 Dec", "Thu 7 Jan 2027"]
    assert 'title="Fri 18 Dec, 02:47:00 CET">25 min ago<' in BERLIN.when(NOW_US - 25 * MINUTE_US)


def test_a_due_time_shows_seconds_only_if_they_are_not_zero() -> None:
    """Without seconds, the ticks of a job that runs every ten seconds would look the same."""
    assert [BERLIN.due(NOW_US), BERLIN.due(NOW_US + 10 * SECOND_US)] == ["03:12", "03:12:10"]


def test_the_end_of_a_process_is_described_by_its_exit_code_or_signal() -> None:
    assert [exit_text(11), exit_text(0), exit_text(None, 9), exit_text(None)] == ["exit 11", "exit 0", "signal 9", ""]


def test_plural_matches_the_noun_to_the_number() -> None:
    assert [plural(1, "job"), plural(0, "job"), plural(2922, "run")] == ["1 job", "0 jobs", "2,922 runs"]


def test_the_description_of_a_schedule_names_its_time_zone_or_its_parent_jobs() -> None:
    """The time zone is appended to "At 02:30", but not to "Every 10 seconds", which does not depend on it. A job that
    runs after other jobs is described as "After" and their names."""
    job = Job(name="a", schedule="30 2 * * *", timezone="Europe/Berlin")
    assert schedule_words("At 02:30", job) == "At 02:30 (Europe/Berlin)"
    assert schedule_words("At 02:30", replace(job, timezone="")) == "At 02:30 (UTC)"
    assert schedule_words("At 02:30", replace(job, schedule="CRON_TZ=Asia/Tokyo 30 2 * * *")).endswith("(Asia/Tokyo)")
    assert schedule_words("Every hour, only on Monday", replace(job, timezone="")).endswith("(UTC)")
    once = "Once, at 2030-01-01T02:30:00Z"
    assert schedule_words(once, replace(job, schedule="@at 2030-01-01T02:30:00Z")) == once
    assert schedule_words("Every 10 seconds", job) == "Every 10 seconds"
    after = replace(job, schedule="@manually", parent_jobs=("backup", "dump"))
    assert schedule_words("Only when asked to", after) == "After backup, dump"


def test_a_heading_names_the_zones_of_the_times_below_it():
    lists = [0], [NOW_US, NOW_US + DAY_US], [NOW_US, NOW_US + 180 * DAY_US]
    assert [BERLIN.zone_note(one) for one in lists] == ["", "(CET)", "(CET/CEST)"]
