"""An exception in the leader's decisions about a job suspends only that job, and two equal crashes disable it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.schedule.calendars import calendar_body
from meshcron.domain.acknowledgment import SEEN
from meshcron.domain.commands import DeleteJob, PutJob, PutResource, RunJob, SetPaused
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.reasons import WAS_SUSPENDED
from meshcron.runtime.crash_causes import explain_crash
from tests.faults.injection import CAUSE, MARKED, failing
from tests.unit.core.lab import Lab, second
from tests.unit.core.leader.error_lab import (
    ALERT,
    DISPATCH,
    EVERY_10_S,
    NEVER,
    OVERDUE,
    RECOVERY,
    SCHEDULE,
    WAITING,
    edit,
    notices,
    run_until,
    started,
    suspension,
)


@pytest.fixture
def lab() -> Lab:
    return started()


def test_without_containment_the_error_is_raised():
    lab = Lab().start()
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE), pytest.raises(RuntimeError, match="injected"):
        lab.advance(10)


def test_other_jobs_lose_no_run_and_the_receivers_get_the_cause_once(lab):
    """The job is tried again after 1, 2 and 4 minutes. No attempt records a run or sends another alert."""
    lab.put(MARKED, EVERY_10_S)
    lab.put("other", EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 445)
    assert lab.records("other") == [(tick, "success", "") for tick in range(10, 445, 10)]
    assert (suspension(lab), lab.records(MARKED), notices(lab)) == (("suspended", "one", CAUSE), [], [ALERT])
    assert lab.notified[0][1].notices[0].reason == f"the job is suspended after an error on one: {CAUSE}"
    assert [round((at_second - 7) / 60) for at_second, _ in lab.contained] == [0, 1, 3, 7]


def test_a_job_whose_error_has_gone_catches_up_and_recovers(lab):
    lab.put(MARKED, "10 0 * * * *")
    with failing(SCHEDULE):
        run_until(lab, 30)
    run_until(lab, 150)
    assert (lab.records(MARKED), suspension(lab), notices(lab)) == ([(10, "success", "")], None, [ALERT, RECOVERY])


def test_a_time_that_cannot_catch_up_is_missed_without_a_second_alert(lab):
    lab.put(MARKED, "10 0 * * * *", catch_up="skip")
    with failing(SCHEDULE):
        run_until(lab, 30)
    run_until(lab, 150)
    assert (lab.records(MARKED), suspension(lab), notices(lab)) == ([(10, "skipped", WAS_SUSPENDED)], None, [ALERT])


def test_a_job_that_is_not_due_misses_nothing_and_stays_suspended_until_it_has_run(lab):
    with failing(OVERDUE):
        lab.put(MARKED, "0 5 * * * *")
        run_until(lab, 30)
    run_until(lab, 290)
    assert (lab.records(MARKED), suspension(lab)) == ([], ("suspended", "one", CAUSE))
    run_until(lab, 320)
    assert (lab.records(MARKED), suspension(lab), notices(lab)) == ([(300, "success", "")], None, [ALERT, RECOVERY])


@pytest.mark.parametrize(
    ("function", "missed"), [(SCHEDULE, (10, 1)), ("core/leader/placement/intents.py:IntentBuilder.build", (10, 3))]
)
def test_an_edit_ends_the_suspension_and_records_the_times_that_were_due(lab, function, missed):
    """If the schedule is what fails, only the first time is known."""
    lab.put(MARKED, EVERY_10_S)
    with failing(function):
        run_until(lab, 35)
        lab.disk_answers = False  # the edit is decided while the function still fails
        lab.ask(PutJob(replace(lab.view(MARKED).job, command="repaired")))
    lab.disk_answers = True
    lab.sync()
    assert suspension(lab) is None
    assert (lab.records(MARKED), lab.only(MARKED).count) == ([(missed[0], "skipped", WAS_SUSPENDED)], missed[1])
    run_until(lab, 105)
    assert (lab.records(MARKED)[1], notices(lab)) == ((40, "success", ""), [ALERT, RECOVERY])


def test_an_edit_before_the_due_time_records_no_missed_run(lab):
    """The leader has failed on the run of second 10 while it was preparing it."""
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 8)
    assert suspension(lab)
    edit(lab, command="repaired")
    run_until(lab, 12)
    assert lab.records(MARKED) == [(10, "success", "")]


def test_an_edit_records_the_times_of_a_pause_as_paused(lab):
    lab.put(MARKED, EVERY_10_S)
    lab.ask(SetPaused(paused=True))
    with failing("core/leader/placement/quiet_times.py:QuietTimes.of_job"):
        run_until(lab, 35)
    edit(lab, command="repaired")
    assert lab.records(MARKED) == [(10, "skipped", "paused")]


def test_an_acknowledgment_neither_ends_the_suspension_nor_repeats_the_alert(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 15)
        edit(lab, metadata={SEEN: "{}"})
        run_until(lab, 100)
    assert (suspension(lab), notices(lab)) == (("suspended", "one", CAUSE), [ALERT])


@pytest.mark.parametrize(
    ("request_", "is_tried"),
    [
        (PutResource(Resource("calendar", "holidays", calendar_body("2020-01-02"))), True),
        (PutResource(Resource("calendar", "unrelated", calendar_body("2020-01-02"))), False),
        (RunJob(MARKED), True),
        (None, True),
    ],
    ids=["its calendar", "another calendar", "a manual run", "a new leader"],
)
def test_what_makes_the_leader_try_again_at_once(lab, request_, is_tried):
    lab.ask(PutResource(Resource("calendar", "holidays", calendar_body("2020-01-01"))))
    lab.put(MARKED, "10 0 * * * *", skip=("holidays",))
    with failing(SCHEDULE):
        run_until(lab, 12)
    lab.ask(request_) if request_ else lab.crash()
    run_until(lab, 16)
    assert ((10, "success", "") in lab.records(MARKED)) == is_tried


def test_a_new_leader_with_the_same_error_sends_no_second_alert(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 15)
        lab.crash()
        run_until(lab, 45)
    assert (len(lab.contained), suspension(lab), notices(lab)) == (2, ("suspended", "one", CAUSE), [ALERT])


@pytest.mark.parametrize(("function", "delay_us"), [(WAITING, SECOND_US), (OVERDUE, HOUR_US)])
def test_a_retry_of_a_suspended_job_releases_its_lock(lab, function, delay_us):
    """The retry is given up, whether its own decision fails or another one, long before it is due."""
    lab.put(MARKED, "10 0 * * * *", lock="db", retries=1, retry_delay_us=delay_us)
    lab.put("other", "15 0 * * * *", lock="db")
    lab.advance_to(11)
    with failing(function):
        lab.end_all(1)
        run_until(lab, 20)
    assert [status for _, status, _ in lab.records(MARKED)] == ["failed", "skipped"]
    assert lab.records("other") == [(15, "success", "")]
    assert not lab.agent.state.locks.holders


def test_the_runs_of_a_suspended_child_are_missed_and_do_not_pile_up(lab):
    lab.put("parent", EVERY_10_S)
    lab.put(MARKED, NEVER, parent_jobs=("parent",))
    with failing(WAITING):
        run_until(lab, 35)
    assert [record[1:] for record in lab.records(MARKED)] == [("skipped", WAS_SUSPENDED)] * 3
    assert (lab.agent.state.waiting, notices(lab)) == ({}, [ALERT])


@pytest.mark.expensive
def test_a_child_that_cannot_be_paired_keeps_the_newest_runs_of_its_parents(lab):
    """The child is suspended, and not its parents."""
    lab.put("left")
    lab.put("right")
    uid = lab.put(MARKED, NEVER, parent_jobs=("left", "right")).view.uid
    with failing("core/parents.py:Parents.__init__"):
        run_until(lab, 80)
        lab.ask(SetPaused(paused=True))
        run_until(lab, 85)
    assert (len(lab.agent.state.joins[uid].arrivals), notices(lab)) == (100, [ALERT])


def test_a_monitor_is_suspended_and_can_be_repaired(lab):
    lab.put(MARKED, EVERY_10_S, executor="monitor", command="")
    with failing("core/leader/placement/quiet_times.py:QuietTimes.of_job"):
        run_until(lab, 15)
        assert (suspension(lab), notices(lab)) == (("suspended", "one", CAUSE), [ALERT])
        edit(lab, description="repaired")
    assert suspension(lab) is None


def test_a_suspended_job_follows_a_step_of_the_clock_when_it_is_edited(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 15)
        lab.wall_shift_us -= DAY_US
        lab.advance(10)
    edit(lab, command="repaired")
    assert 0 < lab.view(MARKED).next_wall_us - lab.now().wall_us <= 10 * SECOND_US


def test_a_deleted_job_leaves_nothing_behind(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing(SCHEDULE):
        run_until(lab, 15)
        lab.ask(DeleteJob(MARKED))
        run_until(lab, 100)
    assert (lab.crash().agent.state.health.suspensions, len(lab.contained)) == ({}, 1)


def test_an_error_in_a_request_fails_only_that_request(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing("core/leader/proposals.py:Proposals._manual"):
        assert isinstance(lab.ask(RunJob(MARKED)), RuntimeError)
        run_until(lab, 12)
    assert (lab.records(MARKED), suspension(lab)) == ([(10, "success", "")], None)


# Crashes

LOCAL_START = "core/schedule/job_schedule.py:logical_text"
"""A function with which a machine starts a standalone job."""


def crash_of(lab: Lab, seconds: float):
    """Run until an exception would stop the agent, and return what the daemon makes of it."""
    with pytest.raises(RuntimeError, match="injected") as raised:
        lab.advance(seconds)
    return explain_crash(raised.value, lab.agent)


def test_a_job_that_has_crashed_the_leader_is_disabled_with_the_cause(lab):
    lab.put(MARKED, EVERY_10_S)
    lab.put("other", EVERY_10_S)
    with failing(DISPATCH):
        crash = crash_of(lab, 10)
        assert crash.message == f'internal error in the job "marked": {CAUSE}; the agent exits, jobs keep running'
        lab.suspects = (crash.suspect,)
        lab.crash()
        run_until(lab, 100)
    assert (lab.view(MARKED).job.disabled, suspension(lab)) == (True, ("disabled", "one", CAUSE))
    assert (lab.records("other"), notices(lab)) == ([(tick, "success", "") for tick in range(10, 101, 10)], [ALERT])

    edit(lab, disabled=False)
    lab.crash()  # the suspect is an earlier revision
    run_until(lab, 112)
    assert (suspension(lab), lab.records(MARKED)[-1]) == (None, (110, "success", ""))


def test_a_crash_names_a_job_that_is_known_only_by_its_uid(lab):
    uid = lab.put(MARKED, EVERY_10_S).view.uid
    with failing("core/leader/scheduling/scheduler.py:Scheduler._current", uid):
        assert crash_of(lab, 10).suspect.name == MARKED


def test_a_crash_that_concerns_no_job_blames_none(lab, monkeypatch):
    """The scheduler's local variables still hold the job that it has just decided."""

    def fail(*_):
        raise RuntimeError("injected")

    lab.put(MARKED, EVERY_10_S)
    monkeypatch.setattr("meshcron.core.leader.scheduling.scheduler.chunked", fail)
    crash = crash_of(lab, 10)
    assert (crash.message, crash.suspect) == (f"internal error: {CAUSE}; the agent exits, jobs keep running", None)


def stop_standalone_job(lab: Lab) -> None:
    """Let a standalone job crash its machine, which restarts and stops it."""
    lab.put(MARKED, EVERY_10_S, standalone=True, tags={"role": "web"})
    with failing(LOCAL_START):
        lab.suspects = (crash_of(lab, 10).suspect,)
        lab.crash()
        run_until(lab, 45)


def test_a_machine_stops_and_reports_a_standalone_job_that_has_crashed_it(lab):
    stop_standalone_job(lab)
    assert (lab.view(MARKED).job.disabled, suspension(lab)) == (False, ("stopped", "one", CAUSE))
    assert (lab.launches, notices(lab)) == ({}, [ALERT])

    lab.suspects = ()
    lab.crash()
    run_until(lab, 125)
    assert (suspension(lab), notices(lab)) == (None, [ALERT, RECOVERY])


@pytest.mark.parametrize(
    "fields",
    [{"metadata": {SEEN: "{}"}}, {"paused_until": second(55), "paused_by": "ann"}],
    ids=["an acknowledgment", "a pause"],
)
def test_a_stopped_standalone_job_stays_stopped_after_an_edit_that_repairs_nothing(lab, fields):
    stop_standalone_job(lab)
    with failing(LOCAL_START):
        edit(lab, **fields)
        run_until(lab, 75)
        lab.crash()
        run_until(lab, 105)
    assert (suspension(lab), lab.launches, notices(lab)) == (("stopped", "one", CAUSE), {}, [ALERT])


@pytest.mark.expensive
@pytest.mark.parametrize(
    "edits",
    [
        [{"command": "repaired"}],
        [{"metadata": {SEEN: "{}"}}, {"command": "repaired"}],
        [{"disabled": True}, {"disabled": False}],
        [{"tags": {"role": "db"}}, {"tags": {"role": "web"}}],
    ],
    ids=["another command", "after an acknowledgment", "disabled and enabled", "moved away and back"],
)
def test_a_stopped_standalone_job_starts_after_an_edit(lab, edits):
    stop_standalone_job(lab)
    for fields in edits:
        edit(lab, **fields)
        lab.advance(2)
    run_until(lab, 125)
    assert (suspension(lab), lab.records(MARKED)[-1]) == (None, (120, "success", ""))
    assert notices(lab) == [ALERT, RECOVERY]


def test_a_standalone_job_that_fails_on_the_leader_and_on_its_machine_is_shown_as_stopped(lab):
    """The leader's own record would say that the job may still start."""
    lab.put(MARKED, EVERY_10_S, standalone=True, tags={"role": "web"})
    with failing("core/leader/standalone/watch.py:StandaloneWatch._tick"):
        run_until(lab, 15)
        assert (suspension(lab), lab.records(MARKED)) == (("suspended", "one", CAUSE), [(10, "success", "")])
        with failing(LOCAL_START):
            lab.suspects = (crash_of(lab, 10).suspect,)
            lab.crash()
            run_until(lab, 100)
    assert (suspension(lab), notices(lab)) == (("stopped", "one", CAUSE), [ALERT, ALERT])


def test_an_entry_that_cannot_be_applied_disables_nothing_and_is_applied_by_a_build_without_the_error(lab):
    lab.put(MARKED, EVERY_10_S)
    with failing("core/catalog/ticks.py:Ticks._launch"):
        crash = crash_of(lab, 10)
    assert crash.suspect is None
    assert '"marked"' in crash.message
    assert "cannot apply the log entry" in crash.message
    assert "recover" not in crash.message
    lab.crash()
    run_until(lab, 12)
    assert lab.records(MARKED) == [(10, "success", "")]
