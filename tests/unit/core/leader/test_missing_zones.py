"""A job whose time zone a machine lacks is reported before it is due, and can be disabled, paused and acknowledged."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from meshcron.core.schedule import wall_clock
from meshcron.domain.acknowledgment import SEEN
from meshcron.domain.commands import PutJob
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.reasons import WAS_SUSPENDED
from meshcron.domain.suspensions import suspension_words
from meshcron.errors import InvalidSchedule
from meshcron.runtime.schedules import Schedules
from tests.faults.injection import MARKED
from tests.unit.core.lab import Lab
from tests.unit.core.leader.error_lab import ALERT, EVERY_10_S, RECOVERY, edit, notices, run_until, started, suspension

ZONE = "Asia/Dili"
MISSING = f"unknown time zone '{ZONE}'; install or upgrade tzdata there, or choose another zone"
SUSPENDED = ("suspended", "one", MISSING)
AT_SECOND_600 = "0 10 * * * *"


@pytest.fixture
def lab() -> Lab:
    return started()


@contextmanager
def restarted_without_zone(lab: Lab) -> Iterator[None]:
    load = wall_clock._load
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wall_clock, "_load", lambda name: None if name == ZONE else load(name))
        wall_clock.wall_clock.cache_clear()
        lab.expected_error = ZONE
        lab.crash()
        yield


def test_a_job_is_reported_before_it_is_due_and_resumes_when_its_zone_is_installed(lab):
    lab.put(MARKED, AT_SECOND_600, timezone=ZONE)
    lab.put("disabled", AT_SECOND_600, timezone=ZONE, disabled=True)
    with restarted_without_zone(lab):
        run_until(lab, 100)
        assert (suspension(lab), notices(lab)) == (SUSPENDED, [ALERT])
    run_until(lab, 200)
    assert (suspension(lab), lab.records(MARKED)) == (None, [])
    run_until(lab, 680)
    assert (lab.records(MARKED), notices(lab)) == ([(600, "success", "")], [ALERT, RECOVERY])


@pytest.mark.parametrize(
    "fields", [{"metadata": {SEEN: "{}"}}, {"paused_until": INDEFINITE_US}], ids=["seen", "paused"]
)
def test_an_acknowledgment_and_a_pause_keep_the_suspension_and_the_due_time(lab, fields):
    lab.put(MARKED, "10 0 * * * *", timezone=ZONE)
    job = lab.view(MARKED).job
    with restarted_without_zone(lab):
        run_until(lab, 30)
        Schedules(lab.agent, lab.now).check_job(PutJob(replace(job, **fields)))
        edit(lab, **fields)
        run_until(lab, 35)
        edit(lab, paused_until=0)
        run_until(lab, 40)
        assert (suspension(lab), notices(lab)) == (SUSPENDED, [ALERT])
    run_until(lab, 150)
    assert (suspension(lab), lab.records(MARKED)) == (None, [(10, "success", "")])


def test_the_job_can_be_disabled_but_not_enabled_or_edited_with_that_zone(lab):
    lab.put(MARKED, "10 0 * * * *", timezone=ZONE)
    job = lab.view(MARKED).job
    with restarted_without_zone(lab):
        run_until(lab, 30)
        assert isinstance(lab.ask(PutJob(replace(job, command="other"))), InvalidSchedule)
        edit(lab, disabled=True)
        run_until(lab, 100)
        assert (suspension(lab), lab.records(MARKED)) == (None, [(10, "skipped", WAS_SUSPENDED)])
        assert isinstance(lab.ask(PutJob(job)), InvalidSchedule)


def test_the_advice_on_a_repair_does_not_read_the_old_zone(lab):
    lab.put(MARKED, EVERY_10_S, timezone=ZONE)
    lab.put("child", "@manually", parent_jobs=(MARKED,))
    old = lab.view(MARKED).job
    with restarted_without_zone(lab):
        run_until(lab, 5)
        edit(lab, timezone="UTC")
        schedules, new = Schedules(lab.agent, lab.now), lab.view(MARKED).job
        assert not schedules.is_rescheduled_parent(old, new)


def test_a_machine_reports_a_standalone_job_whose_zone_it_lacks(lab):
    lab.put(MARKED, EVERY_10_S, timezone=ZONE, standalone=True, tags={"role": "web"})
    with restarted_without_zone(lab):
        run_until(lab, 45)
        stored = lab.agent.state.health.suspensions[lab.view(MARKED).uid]
        assert suspension_words(lab.view(MARKED).job, stored) == f"the job cannot start on one: {MISSING}"
    run_until(lab, 200)
    assert (suspension(lab), notices(lab)[-1]) == (None, RECOVERY)
