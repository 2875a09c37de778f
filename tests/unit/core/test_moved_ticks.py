"""A scheduled time runs once, under its own logical time, when an edit of the jitter or new zone rules move it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta, timezone

import pytest
from msgspec.structs import asdict

from meshcron.core.schedule import cron_search, wall_clock
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from meshcron.domain.run_variables import LOGICAL_TIME
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab

CRON = "1,3 * * * *"
"""The lab starts on 2027-01-15 at 08:00 UTC, so the times are in the seconds 60 and 180."""

JITTER = 100 * SECOND_US
DELAYED = (job_schedule(Job(name="job", schedule=CRON, jitter=JITTER), 0).next_after(second(59)) - second(0)) // 10**6

ZONE = "Asia/Dili"

by_leader_and_machine = pytest.mark.parametrize("standalone", [False, True], ids=["leader", "standalone"])


def lab_with_job(**fields) -> Lab:
    lab = Lab().start()
    lab.advance_to(2)
    lab.put(**{"schedule": CRON} | fields)
    return lab


def go_to(lab: Lab, at: float) -> None:
    lab.advance_to(at)
    lab.end_all()
    lab.advance(0.01)


def edit(lab: Lab, **fields) -> None:
    lab.put(**asdict(lab.view().job) | fields)


def runs(lab: Lab) -> list[tuple[int, str]]:
    """The second in which each run was due, and its logical time of day. All have succeeded."""
    records = [record for record in lab.executions() if record.status is not Status.ARMED]
    assert {record.status for record in records} <= {Status.SUCCESS}
    return [((record.scheduled_wall_us - second(0)) // 10**6, record.env[LOGICAL_TIME][11:16]) for record in records]


@pytest.mark.expensive
@by_leader_and_machine
@pytest.mark.parametrize("at", [60.2, 65])
@pytest.mark.parametrize("then", [{}, {"command": "other"}, {"jitter": JITTER - SECOND_US}])
def test_jitter_that_is_added_after_a_run_does_not_repeat_it(standalone, at, then):
    lab = lab_with_job(standalone=standalone)
    go_to(lab, at)
    edit(lab, jitter=JITTER)
    go_to(lab, at + 1)
    edit(lab, **then)
    go_to(lab, 175)
    assert runs(lab) == [(60, "08:01")]


@by_leader_and_machine
@pytest.mark.parametrize("has_ended", [True, False])
def test_a_job_that_is_enabled_within_its_new_delay_does_not_repeat_its_run(standalone, has_ended):
    lab = lab_with_job(standalone=standalone)
    (go_to if has_ended else Lab.advance_to)(lab, 62)
    for fields in ({"jitter": JITTER}, {"disabled": True}, {"disabled": False}):
        edit(lab, **fields)
    go_to(lab, 175)
    assert runs(lab) == [(60, "08:01")]


@pytest.mark.expensive
@by_leader_and_machine
@pytest.mark.parametrize(
    "fields",
    [{}, {"catch_up": "skip"}, {"start_deadline_us": 5 * SECOND_US}, {"schedule": f"{CRON}; 0 12 * * *"}],
    ids=["default", "no catch-up", "short deadline", "two expressions"],
)
def test_a_run_starts_at_once_if_its_jitter_is_removed_during_the_delay(standalone, fields):
    lab = lab_with_job(jitter=JITTER, standalone=standalone, **fields)
    go_to(lab, DELAYED - 5.5)
    edit(lab, jitter=0)
    edit(lab, command="other")
    go_to(lab, 185)
    assert runs(lab) == [(DELAYED - 5, "08:01"), (180, "08:03")]


@by_leader_and_machine
@pytest.mark.parametrize("at", [30, 58, 62, DELAYED - 1, DELAYED + 1, 165])
@pytest.mark.parametrize("change", [{"jitter": JITTER // 2}, {"schedule_seed": "other"}, {"schedule_seed": "x"}])
@pytest.mark.expensive
def test_a_time_runs_once_whenever_its_delay_is_edited(standalone, at, change):
    lab = lab_with_job(jitter=JITTER, standalone=standalone)
    go_to(lab, at)
    edit(lab, **change)
    go_to(lab, 175)
    assert [time for _, time in runs(lab)] == ["08:01"]


@pytest.mark.parametrize("change", [{"disabled": True}, {"schedule": "0 9 * * *"}, {"starts_at_wall_us": second(170)}])
def test_an_edit_that_also_withdraws_the_delayed_time_starts_nothing(change):
    lab = lab_with_job(jitter=JITTER)
    go_to(lab, 62)
    edit(lab, jitter=0, **change)
    go_to(lab, 175)
    assert runs(lab) == []


@pytest.fixture
def set_offset(monkeypatch) -> Iterator[Callable[[int], None]]:
    """Install rules for ZONE, with an offset in minutes."""
    load = wall_clock._load

    def forget() -> None:
        wall_clock.wall_clock.cache_clear()
        cron_search.next_instant.cache_clear()

    def install(minutes: int) -> None:
        rules = timezone(timedelta(minutes=minutes))
        monkeypatch.setattr(wall_clock, "_load", lambda name: rules if name == ZONE else load(name))
        forget()

    install(0)
    yield install
    forget()


@pytest.mark.expensive
@by_leader_and_machine
@pytest.mark.parametrize(
    ("restart", "minutes", "due"),
    [(10, -2, 300), (178, -2, 300), (10, 2, 60), (100.5, 2, 101)],
    ids=["later", "later, just before the old time", "earlier", "earlier, and already passed"],
)
@pytest.mark.parametrize("schedule", ["3 8 * * *", "3 8 * * *; 0 20 * * *"])
def test_the_next_run_follows_new_rules_of_its_zone(set_offset, standalone, restart, minutes, due, schedule):
    lab = lab_with_job(schedule=schedule, timezone=ZONE, standalone=standalone)
    go_to(lab, min(restart, 170))
    set_offset(minutes)
    lab.crash(max(0, restart - 170))
    go_to(lab, 320)
    [(started, time)] = runs(lab)
    assert (time, started) == ("08:03", pytest.approx(due, abs=2 * (due == 101)))


@by_leader_and_machine
@pytest.mark.parametrize("edits", [0, 2])
def test_new_rules_of_a_zone_do_not_repeat_the_last_run(set_offset, standalone, edits):
    lab = lab_with_job(schedule="3 8 * * *", timezone=ZONE, standalone=standalone)
    go_to(lab, 200)
    set_offset(-2)
    lab.crash()
    for number in range(edits):
        go_to(lab, 220 + number)
        edit(lab, description=str(number))
    go_to(lab, 320)
    assert (runs(lab), lab.view().next_wall_us) == ([(180, "08:03")], second(86_400 + 300))
