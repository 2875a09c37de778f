"""Tests that a time is skipped only for an overlap that is known, and which late runs start after an outage."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.reasons import OVERLAP, SUPERSEDED, WAITING_FOR_PREVIOUS
from meshcron.errors import Conflict
from meshcron.formats.messages import AnyHeartbeat
from tests.simulation.condition_scenes import alerts, cluster, records
from tests.simulation.invariants import check_recorded
from tests.simulation.scenes import ask, led, put, run_now, runs_of

SUCCESS, SKIPPED, WAITS = ("success", ""), ("skipped", OVERLAP), ("armed", WAITING_FOR_PREVIOUS)
REPLACED = ("skipped", SUPERSEDED + WAITING_FOR_PREVIOUS)


class Scene:
    """One voter, two workers, and a job for `web` that is due every 20 seconds. Second 0 is its first time."""

    def __init__(self, lasts_s, **job):
        self.world, self.web, self.db = cluster(voters=1, workers=("web", "db"))
        self.leader = led(self.world)
        self.world.lasts_us = int(lasts_s * SECOND_US)
        defaults = {"tags": {"role": "web"}, "concurrency": "forbid", "schedule": "@every 20s"}
        self.uid = put(self.world, "job", **defaults | job)
        self._first_us = self.leader.agent.state.jobs[self.uid].next_wall_us or self.world.true_wall_us
        self.until(1)
        self.world.lasts_us = 2 * SECOND_US

    def until(self, second):
        self.world.run_for(second - (self.world.true_wall_us - self._first_us) / SECOND_US)

    def outage(self, host, fault, from_s, until_s):
        self.until(from_s)
        if fault == "frozen":
            host.pause(int((until_s - from_s) * SECOND_US))
        elif fault == "cut off":
            self.world.split([host], [other for other in self.world.hosts if other is not host])
        else:
            host.crash()
        self.until(until_s)
        self.world.heal()
        if not host.is_up:
            host.start()

    @property
    def records(self):
        return [(run.status.value, run.reason) for run in runs_of(self.world, self.uid)]

    def started(self, agent="web"):
        """Return the scheduled second of each run that has started on a machine, in the order of the starts."""
        runs = [run for run in runs_of(self.world, self.uid) if run.started_wall_us and run.agent == agent]
        runs.sort(key=lambda run: run.started_wall_us)
        return [(run.scheduled_wall_us - self._first_us) // SECOND_US for run in runs]


OUTAGES = [("web", "down"), ("web", "frozen"), ("web", "cut off"), ("leader", "down"), ("leader", "frozen")]


@pytest.mark.parametrize(("host", "fault"), OUTAGES)
@pytest.mark.parametrize("until_s", [19.9, 24])
def test_a_time_runs_if_the_previous_run_has_ended_unseen(host, fault, until_s):
    scene = Scene(lasts_s=10)
    scene.outage(getattr(scene, host), fault, 5, until_s)
    scene.until(35)
    assert (scene.records, alerts(scene.world)) == ([SUCCESS, SUCCESS], [])


@pytest.mark.parametrize(("host", "fault"), OUTAGES)
def test_a_time_is_skipped_once_the_previous_run_is_known_to_continue(host, fault):
    scene = Scene(lasts_s=33)
    scene.outage(getattr(scene, host), fault, 5, 24)
    scene.until(32)
    assert (scene.records, alerts(scene.world)) == ([("running", ""), SKIPPED], [])


def test_a_time_is_skipped_if_the_previous_run_turns_out_to_have_ended_after_it():
    scene = Scene(lasts_s=22)
    scene.outage(scene.web, "down", 5, 26)
    assert scene.records == [("running", ""), WAITS]
    scene.until(35)
    assert scene.records == [SUCCESS, SKIPPED]


def test_a_time_runs_if_a_reboot_has_ended_the_previous_run():
    scene = Scene(lasts_s=60)
    scene.web.reboot(24 * SECOND_US)
    scene.until(35)
    assert [status for status, _ in scene.records] == ["lost", "success"]


def test_a_short_start_deadline_causes_no_alert_while_an_online_machine_reports():
    scene = Scene(lasts_s=33, start_deadline_us=SECOND_US, timeout_us=HOUR_US)
    scene.outage(scene.web, "frozen", 5, 19.8)
    scene.until(32)
    assert (scene.records, alerts(scene.world)) == ([("running", ""), SKIPPED], [])


@pytest.mark.parametrize("job", [{"start_deadline_us": 3 * SECOND_US}, {"catch_up": "skip"}])
def test_a_time_that_cannot_wait_for_the_report_is_missed_with_an_alert(job):
    scene = Scene(lasts_s=10, timeout_us=HOUR_US, **job)
    scene.outage(scene.web, "down", 5, 30)
    scene.until(35)
    assert [status for status, _ in scene.records] == ["success", "skipped"]
    assert [event for event, _ in alerts(scene.world)] == ["missed"]


@pytest.mark.parametrize(
    ("job", "lasts_s", "expected"),
    [
        ({}, 10, [SUCCESS, REPLACED, SUCCESS]),
        ({}, 30, [SUCCESS, REPLACED, SUCCESS]),
        ({"catch_up": "all"}, 10, [SUCCESS, SUCCESS, SUCCESS]),
        ({"catch_up": "all"}, 30, [SUCCESS, SKIPPED, SUCCESS]),
        ({"catch_up": "all", "concurrency": "queue"}, 10, [SUCCESS, SUCCESS, SUCCESS]),
    ],
)
def test_catch_up_selects_among_the_times_that_wait_for_a_report(job, lasts_s, expected):
    scene = Scene(lasts_s, **job)
    scene.outage(scene.web, "down", 5, 44)
    scene.until(55)
    assert scene.records == expected
    assert scene.started() == sorted(scene.started())


@pytest.mark.parametrize(("lasts_s", "expected"), [(6, SUCCESS), (12, SKIPPED)])
@pytest.mark.parametrize("trigger", ["manual", "parent"])
def test_a_manual_or_child_run_waits_for_the_report_too(trigger, lasts_s, expected):
    scene = Scene(lasts_s, schedule="@manually")
    world = scene.world
    put(world, "parent", "@manually", tags={"role": "db"})
    put(world, "job", "@manually", tags={"role": "web:1"}, concurrency="forbid", parent_jobs=("parent",))
    world.conditions.started = lambda host, _id: (0, 4 * SECOND_US) if host is scene.db else None
    world.lasts_us = lasts_s * SECOND_US
    run_now(world, "job")
    scene.until(2)
    assert isinstance(ask(world, commands.RunJob("job")), Conflict)
    world.lasts_us = SECOND_US
    scene.web.crash()
    scene.until(5 if trigger == "parent" else 9)  # the previous run outlasts the start of the parent in both cases
    run_now(world, "parent" if trigger == "parent" else "job")
    scene.until(16)
    assert records(world, scene.uid) == [("running", ""), WAITS]
    scene.web.start()
    scene.until(25)
    assert records(world, scene.uid) == [SUCCESS, expected]


def test_a_pause_just_before_a_time_withdraws_it_from_an_offline_machine_too():
    scene = Scene(2, concurrency="allow")
    scene.web.crash()
    scene.until(18.5)
    ask(scene.world, commands.SetPaused(True))
    scene.until(45)
    assert scene.records[1:] == [("skipped", "paused")] * 2
    check_recorded(scene.leader.disk)


@pytest.mark.parametrize("concurrency", ["forbid", "queue"])
def test_a_queued_manual_run_starts_on_a_machine_whose_report_precedes_its_heartbeat(concurrency):
    scene = Scene(5, schedule="@manually", concurrency=concurrency)
    world = scene.world
    world.lasts_us = 5 * SECOND_US
    run_now(world, "job")
    scene.until(2)
    scene.web.crash()
    scene.until(12)
    run_now(world, "job")
    world.hold = lambda source, _target, message: source is scene.web and isinstance(message, AnyHeartbeat)
    scene.web.start()
    assert world.run_until(lambda: scene.records[0] == SUCCESS, 10)
    world.run_for(0.2)
    world.hold = None
    world.run_for(10)
    assert scene.records == [SUCCESS, SUCCESS]


@pytest.mark.parametrize(
    "job",
    [
        {"concurrency": "forbid"},
        {"concurrency": "queue"},
        {"concurrency": "forbid", "lock": "db"},
        {"concurrency": "forbid", "tags": {"role": "web:1"}},
        {"concurrency": "queue", "needs": ("db",)},
    ],
)
@pytest.mark.parametrize(("lasts_s", "until_s"), [(2, 62), (2, 71), (10, 62)])
def test_all_missed_times_run_in_order_although_runs_must_not_overlap(job, lasts_s, until_s):
    scene = Scene(lasts_s, catch_up="all", **job)
    scene.outage(scene.leader, "down", 5, until_s)
    scene.until(95)
    assert (scene.started(), scene.records) == ([0, 20, 40, 60, 80], [SUCCESS] * 5)


@pytest.mark.parametrize("concurrency", ["forbid", "queue"])
def test_the_next_time_does_not_overtake_the_missed_ones(concurrency):
    scene = Scene(2, catch_up="all", concurrency=concurrency)
    scene.world.lasts_us = SECOND_US // 10
    scene.outage(scene.leader, "down", 5, 77.5)
    scene.until(95)
    assert (scene.started(), scene.records) == ([0, 20, 40, 60, 80], [SUCCESS] * 5)


def test_missed_times_do_not_replace_each_other():
    scene = Scene(2, catch_up="all", concurrency="replace")
    scene.world.lasts_us = SECOND_US
    scene.outage(scene.leader, "down", 5, 71)
    scene.until(95)
    assert (scene.started(), scene.records) == ([0, 20, 40, 60, 80], [SUCCESS] * 5)


@pytest.mark.parametrize("until_s", [44, 53])
@pytest.mark.parametrize("job", [{}, {"needs": ("web",), "tags": {"role": "db"}}])
def test_no_late_run_starts_once_a_newer_time_is_due(job, until_s):
    scene = Scene(2, concurrency="allow", **job)
    scene.until(5)
    scene.web.crash()
    scene.until(30)
    scene.leader.crash()
    scene.web.start()
    scene.until(until_s)
    scene.leader.start()
    scene.until(59)
    assert scene.started("db" if job else "web") == [0, 40]


@pytest.mark.parametrize(("catch_up", "expected"), [("latest", [0, 60]), ("all", [0, 20, 40, 60])])
def test_a_machine_catches_up_on_a_job_whose_queue_is_never_empty(catch_up, expected):
    scene = Scene(2, concurrency="queue", catch_up=catch_up, tags=None, start_deadline_us=90 * SECOND_US)
    scene.world.lasts_us = 25 * SECOND_US
    scene.outage(scene.web, "down", 5, 65)
    scene.until(125)
    assert ([second for second in scene.started() if second <= 60], alerts(scene.world)) == (expected, [])
