"""Pauses of the cluster, of machines with a tag, and of a job: what is skipped, what records say, and what goes on."""

from __future__ import annotations

import pytest

from meshcron.core.schedule.calendars import calendar_body
from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, MINUTE_US
from meshcron.domain.model import Job, Resource, Status
from meshcron.errors import Conflict, InvalidRequest
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab

Record = tuple[int, str, str, int]


def records(lab: Lab, name: str = "job") -> list[Record]:
    """(second of the first tick, status, reason, how many ticks) of each record."""
    return [(*told, one.count) for one, told in zip(lab.executions(name), lab.records(name), strict=True)]


def ticks(lab: Lab, name: str = "job") -> int:
    """How many ticks are decided for good, or run."""
    return sum(one.count for one in lab.executions(name) if one.status is not Status.ARMED)


def pause(lab: Lab, until: float = 0, tag: str = "") -> object:
    """Somebody pauses until a second of the story."""
    return lab.ask(
        commands.SetPaused(True, until_wall_us=second(0) + int(until * 1e6) if until else 0, tag=tag, by="anna")
    )


def test_each_tick_of_a_pause_has_its_record_with_the_reason() -> None:
    """Ten minutes under a job each second: nothing runs, nothing is made up, and no tick is missing in the count."""
    lab = Lab().start()
    lab.advance_to(0.5)
    lab.put()
    pause(lab)
    lab.advance_to(600.5)
    assert not lab.launches
    armed = [(tick, "skipped", "paused by anna", 1) for tick in (1, 2, 3)]
    assert records(lab) == [*armed, (4, "skipped", "paused by anna", 597)]
    lab.ask(commands.SetPaused(False))
    lab.advance_to(603.5)
    assert len(lab.launches) == 3
    assert records(lab)[:4] == [*armed, (4, "skipped", "paused by anna", 597)]


def test_what_is_armed_when_a_pause_begins_says_the_same() -> None:
    lab = Lab().start()
    lab.advance_to(0.5)
    lab.put()
    lab.advance_to(0.6)
    armed = lab.agent.state.open
    assert armed
    pause(lab, until=30)
    assert {reason for _, _, reason in lab.records()} == {"paused until 2027-01-15 08:00:30 UTC by anna"}


@pytest.mark.parametrize("down", [0, 5, 40], ids=["led", "without a leader", "without a leader at its end"])
def test_a_pause_ends_by_itself(down: int) -> None:
    """The tick at its end runs. A new leader ends it as well, and makes nothing up of what it swallowed."""
    lab = Lab().start()
    lab.advance_to(0.5)
    lab.put(schedule="*/10 * * * * *", catch_up="all")
    pause(lab, until=30)
    lab.advance_to(12)
    if down:
        lab.crash(seconds_down=down)
    lab.advance_to(65)
    assert not lab.agent.state.paused
    assert [one[0] for one in lab.records() if one[1] != "skipped"] == [30, 40, 50, 60]
    assert ticks(lab) == 6


def test_a_pause_of_a_tag_holds_only_its_machines() -> None:
    """This machine has the tag. A run by hand starts."""
    lab = Lab(tags={"role": "web"}).start()
    lab.advance_to(0.5)
    lab.put()
    pause(lab, tag="role=db", until=100)
    lab.advance_to(3.5)
    assert len(lab.launches) == 3
    pause(lab, tag="role=web", until=7)
    lab.advance_to(6.5)
    assert len(lab.launches) == 3
    lab.run()
    assert len(lab.launches) == 4
    assert {reason for _, status, reason in lab.records() if status == "skipped"} == {
        "role=web is paused until 2027-01-15 08:00:07 UTC by anna"
    }
    lab.advance_to(8.5)
    assert len(lab.launches) == 6


def test_a_paused_job_leaves_the_others_alone() -> None:
    """What was armed is stopped, and with the end of the pause it goes on."""
    lab = Lab().start()
    lab.advance_to(0.5)
    lab.put("other")
    lab.put()
    lab.advance_to(0.6)
    lab.put(paused_until=second(5), paused_by="anna")
    lab.advance_to(6.5)
    assert len(lab.launches) == 6 + 2
    assert {reason for _, status, reason in lab.records() if status == "skipped"} == {
        "paused until 2027-01-15 08:00:05 UTC by anna"
    }
    assert ticks(lab) == 6


def test_retries_wait_for_the_end_of_a_pause() -> None:
    lab = Lab().start()
    lab.put(schedule="@manually", retries=1)
    lab.run()
    lab.ask(
        commands.PutJob(Job(name="job", schedule="@manually", command="true", retries=1, paused_until=INDEFINITE_US))
    )
    lab.end_all(1)
    lab.advance(100)
    assert len(lab.launches) == 1
    lab.put(schedule="@manually", retries=1, paused_until=lab.now().wall_us + 10_000_000)
    lab.advance(9)
    assert len(lab.launches) == 1
    lab.advance(2)
    assert len(lab.launches) == 2


# What a job leaves out. The story begins on 2027-01-15, a Friday, at 08:00 UTC.


def calendar(lab: Lab, text: str) -> object:
    """Somebody stores the calendar `holidays`."""
    return lab.ask(commands.PutResource(Resource("calendar", "holidays", calendar_body(text))))


def test_a_blackout_skips_ticks_when_they_are_due() -> None:
    """One record for the whole window; nothing is made up."""
    lab = Lab().start()
    lab.put(schedule="*/20 * * * * *", blackout=("Fri 08:01-08:03",), catch_up="all")
    lab.advance_to(201)
    assert [(tick, reason, count) for tick, status, reason, count in records(lab) if status == "skipped"] == [
        (60, "blackout Fri 08:01-08:03", 6)
    ]
    assert len(lab.launches) == 2 + 2


def test_a_calendar_holds_at_once() -> None:
    """Also for ticks that are armed already. A job may not name an unknown one, and one in use cannot go."""
    lab = Lab().start()
    refused = lab.ask(commands.PutJob(Job(name="job", schedule="* * * * * *", command="true", skip=("holidays",))))
    assert isinstance(refused, InvalidRequest)
    calendar(lab, "2027-02-01")
    lab.advance_to(0.5)
    lab.put(skip=("holidays",))
    lab.advance_to(3.5)
    assert len(lab.launches) == 3
    calendar(lab, "2027-01-15 Inventory")
    lab.advance_to(10.5)
    assert len(lab.launches) == 3
    assert {reason for _, status, reason in lab.records() if status == "skipped"} == {"calendar holidays: Inventory"}
    used = lab.ask(commands.DeleteResource("calendar", "holidays"))
    assert isinstance(used, Conflict)
    assert "job" in str(used)
    calendar(lab, "2027-02-01")
    lab.advance_to(12.5)
    assert len(lab.launches) == 5
    lab.put()
    assert isinstance(lab.ask(commands.DeleteResource("calendar", "holidays")), Resource)


def test_a_run_after_a_parent_is_skipped_as_well() -> None:
    """A run by hand is not."""
    lab = Lab().start()
    lab.put("parent", schedule="@manually")
    lab.put(schedule="@manually", parent_jobs=("parent",), blackout=("Fri",))
    lab.run("parent")
    lab.end_all()
    lab.advance(1)
    assert [(status, reason) for _, status, reason in lab.records()] == [("skipped", "blackout Fri")]
    lab.run()
    assert len(lab.launches) == 2


def test_ticks_come_later() -> None:
    """The record names the time at which the tick was due, delay included."""
    lab = Lab().start()
    lab.put(schedule="0 * * * * *", jitter=MINUTE_US)
    lab.advance(600)
    due = [one.scheduled_wall_us % MINUTE_US for one in lab.executions()]
    assert len(due) in (9, 10, 11)
    assert len(set(due)) > 5
    assert not [one for one in lab.executions() if one.status is Status.SKIPPED]


def test_a_pause_matches_built_in_tags():
    """Ticks that were already armed are stopped, too."""
    lab = Lab().start()
    lab.advance_to(0.5)
    lab.put()
    pause(lab, tag="meshcron.os=plan9", until=100)
    lab.advance_to(3.5)
    assert len(lab.launches) == 3
    pause(lab, tag="meshcron.os=linux", until=10)
    lab.advance_to(9.5)
    assert len(lab.launches) == 3
    lab.advance_to(11.5)
    assert len(lab.launches) == 5
