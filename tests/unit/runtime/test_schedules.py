"""The validation and explanation of schedules, and the upcoming runs of a job."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from meshcron.core.due_ticks import next_tick
from meshcron.core.schedule.calendars import calendar_body
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Resource
from meshcron.errors import InvalidSchedule
from meshcron.runtime.schedules import BLACKED_OUT_LOOKS_MAX, Schedules
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab


def schedules(lab: Lab) -> Schedules:
    return Schedules(lab.agent, lab.now)


def put(schedule: str, **fields: object) -> commands.PutJob:
    return commands.PutJob(Job(name="job", schedule=schedule, **fields))  # type: ignore[arg-type] # the tests pass any field


@pytest.mark.parametrize("schedule", ["@daily", "0 3 * * *", "@manually", "@reboot", "@at 2027-01-15T08:00:01Z"])
def test_a_valid_schedule_is_accepted_when_a_job_is_saved(schedule: str) -> None:
    """The cases include `@manually` and `@reboot`, which are valid although they name no time."""
    schedules(Lab().start()).check_job(put(schedule))


@pytest.mark.parametrize("schedule", ["0 0 30 2 *", "61 * * * *", "", "@at 2027-01-15T06:00:00Z"])
def test_a_schedule_that_never_fires_is_refused(schedule: str) -> None:
    """The error comes when the job is saved, instead of a run silently never happening."""
    with pytest.raises(InvalidSchedule):
        schedules(Lab().start()).check_job(put(schedule))


def test_a_one_time_schedule_in_the_past_is_accepted_within_the_start_deadline() -> None:
    """A job's `@at` time passed a minute ago. The job is accepted with the default `start_deadline`, and refused with
    one of 30 s."""
    here = schedules(Lab().start())
    here.check_job(put("@at 2027-01-15T07:59:00Z"))
    with pytest.raises(InvalidSchedule):
        here.check_job(put("@at 2027-01-15T07:59:00Z", start_deadline_us=30 * SECOND_US))


@pytest.mark.slow
def test_a_job_whose_time_has_passed_can_still_be_edited() -> None:
    """The edit is accepted as long as it leaves the schedule unchanged."""
    lab = Lab().start()
    lab.put(schedule="@at 2027-01-15T08:00:05Z")
    lab.advance_to(2 * 3600)
    here = schedules(lab)
    here.check_job(put("@at 2027-01-15T08:00:05Z", command="new"))
    with pytest.raises(InvalidSchedule):
        here.check_job(put("@at 2027-01-15T08:00:06Z"))


def test_a_schedule_is_explained() -> None:
    """The explanation has a description, and the next ticks in the schedule's time zone."""
    found = schedules(Lab().start()).explain("30 9 * * *", "Europe/Berlin", "job", 2)
    assert (found.schedule, found.timezone) == ("30 9 * * *", "Europe/Berlin")
    assert "09:30" in found.words
    assert found.next_wall_us == (second(1800), second(1800 + 86_400))
    with pytest.raises(InvalidSchedule):
        schedules(Lab().start()).explain("nonsense", "", "job", 2)


def test_the_preview_of_a_schedule_respects_the_crontab_days_option() -> None:
    """With `crontab_days`, the schedule `0 0 1-7 * */7` means the first Sunday of each month, as in cron. Without that
    option, it means days 1 to 7 and also every Sunday."""
    here = schedules(Lab().start())
    ticks = [here.explain("0 0 1-7 * */7", "", "job", 2, crontab_days=days).next_wall_us for days in (True, False)]
    assert ticks[0][1] - ticks[0][0] >= 28 * 86_400 * SECOND_US
    assert ticks[1][1] - ticks[1][0] <= 7 * 86_400 * SECOND_US


def test_the_upcoming_runs_of_an_unsaved_job_skip_its_calendars() -> None:
    """With the calendar "fair" in `skip`, the first run is on the day after that calendar ends."""
    lab = Lab().start()
    days = calendar_body("2000-01-01..2099-12-31")
    assert isinstance(lab.ask(commands.PutResource(Resource("calendar", "fair", days))), Resource)
    job = Job(name="draft", schedule="@daily", command="x")
    first, *_ = schedules(lab).coming_of(job, 3)
    after_fair, *_ = schedules(lab).coming_of(replace(job, skip=("fair",)), 3)
    assert first < second(86_400) < after_fair == 4_102_444_800 * SECOND_US


def test_the_search_for_the_next_run_is_short_if_blackouts_cover_all_times(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = Lab().start()
    lab.put("job", "* 3 * * *", blackout=("02:00-05:00",))
    monkeypatch.setattr("meshcron.runtime.schedules.next_tick", searches := Mock(wraps=next_tick))
    assert (schedules(lab).coming("job", 1), searches.call_count) == ((), BLACKED_OUT_LOOKS_MAX)


def test_the_search_for_upcoming_runs_stops_at_the_given_time(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = Lab().start()
    lab.put("job", "@daily")
    first, later, end, *_ = schedules(lab).coming("job", 100)
    monkeypatch.setattr("meshcron.runtime.schedules.next_tick", searches := Mock(wraps=next_tick))
    assert (schedules(lab).coming("job", 100, end), searches.call_count) == ((first, later), 2)
