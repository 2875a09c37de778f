"""A frequent job hangs at each run, and the other jobs of its machine still run."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.reasons import MISSED, NO_FREE_SLOT
from tests.simulation.host import Host
from tests.simulation.standalone_scenes import Site, every, is_gapless

HANGS_S = 40


def site_with_hanging_job(*, standalone: bool, slots: int = 8) -> tuple[Site, int]:
    """Return a site whose worker runs `hang` every second. Each run lasts until HANGS_S after the job was added."""
    site = Site()
    site.worker.slots = slots
    site.power_cycle(0)
    site.run(10)
    uid = site.add("hang", standalone=standalone, start_deadline_us=5 * SECOND_US, catch_up="skip")
    until, started = site.now + HANGS_S, site.world.conditions.started

    def start(host: Host, execution_id: str) -> tuple[int, int]:
        code, lasts_us = started(host, execution_id)
        hangs = site.starts[-1].uid == uid and site.now < until
        return code, int((until - site.now) * SECOND_US) if hangs else lasts_us

    site.world.conditions.started = start  # type: ignore[method-assign]
    return site, uid


@pytest.mark.parametrize("standalone", [False, True])
def test_other_jobs_run_on_time_beside_a_job_that_hangs_at_each_run(*, standalone: bool) -> None:
    site, hang = site_with_hanging_job(standalone=standalone)
    site.run(10)
    others = [
        site.add("ordered", every(2), standalone=False),
        site.add("local", every(2)),
        site.add("checked", every(2), standalone=False, only_if="true"),
    ]
    site.run(25)
    assert len(site.ticks(hang)) == 7
    for uid in others:
        assert len(site.records(uid, Status.SUCCESS)) >= 11
        assert is_gapless(sorted(set(site.ticks(uid))), 2)
    assert max(one.at - one.tick for one in site.starts) < 1
    site.run(15)
    assert {reason for reason, _ in site.skips(hang)} == {
        f"{MISSED if standalone else NO_FREE_SLOT}; hang has the most slots (7 of 8)"
    }
    assert site.ticks(hang)[-1] >= site.now - 2
    site.finish(hang, *others)


@pytest.mark.parametrize("standalone", [False, True])
def test_the_processes_of_a_hanging_job_still_count_after_its_agent_restarts(*, standalone: bool) -> None:
    site, hang = site_with_hanging_job(standalone=standalone)
    site.run(10)
    site.worker.crash()
    site.worker.start()
    site.run(12)
    other = site.add("other", every(2), standalone=False)
    site.run(10)
    assert len(site.ticks(hang)) == 7
    assert len(site.records(other, Status.SUCCESS)) >= 4


def test_a_standalone_job_that_misses_runs_on_a_machine_with_few_slots_names_the_hanging_job() -> None:
    site, _ = site_with_hanging_job(standalone=False, slots=4)
    site.run(10)
    other = site.add("other", every(2), start_deadline_us=5 * SECOND_US, catch_up="skip")
    site.run(HANGS_S)
    assert {reason for reason, _ in site.skips(other)} == {f"{MISSED}; hang has the most slots (4 of 4)"}
