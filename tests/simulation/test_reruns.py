"""The rerun of a lost run moves if its machine has failed, and the job has a choice of machines."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from tests.simulation.scenes import START_BY_S, put
from tests.simulation.standalone_scenes import WORKERS, Site

LOST = ("host1", 1, Status.LOST)
SKIPPED = ("host1", 2, Status.SKIPPED)


def pool(size):
    """One voter, and workers that join in the order of their names."""
    site = Site()
    for at in range(2, size + 1):
        site.world.add(WORKERS | {"at": str(at)}, can_vote=False).start()
        site.run(5)
    return site


def start(site, schedule="@manually", on=(), **more):
    """Start a run of 5 seconds, by default on one worker, which is host1. Returns the job's uid."""
    uid = put(site.world, "job", schedule, **{"tags": {"role": "worker:1"}, "on_lost": "rerun", **more})
    site.lasts = 5
    site.do(commands.RunJob("job", on=on))
    site.run(1)
    return uid


def attempts(site, uid):
    return sorted((one.agent, one.attempt, one.status) for one in site.records(uid))


def attempts_after_loss(site, uid):
    site.worker.crash()
    site.run(START_BY_S + 10)
    return attempts(site, uid)


def return_without_heartbeats(site):
    """Switch the worker off and on, and run until it sends its first report. Its heartbeats are held back."""
    reports = []

    def is_held(source, _target, message):
        if isinstance(message, messages.Result):
            reports.append(message)
        return source is site.worker and isinstance(message, messages.Heartbeat | messages.Pulse)

    site.world.hold = is_held
    site.power_cycle(20)
    assert site.world.run_until(lambda: bool(reports), 5)


@pytest.mark.parametrize("more", [{}, {"lock": "db", "concurrency": "forbid"}, {"needs": ("host0",)}])
def test_the_rerun_moves_to_an_online_machine(more):
    site = pool(2)
    assert attempts_after_loss(site, start(site, **more)) == [LOST, ("host2", 2, Status.SUCCESS)]


def test_the_rerun_avoids_the_other_machines_of_its_run():
    site = pool(3)
    uid = start(site, tags={"role": "worker:2"})
    assert attempts_after_loss(site, uid) == [LOST, ("host2", 1, Status.SUCCESS), ("host3", 2, Status.SUCCESS)]


def test_the_rerun_does_not_move_to_a_paused_machine():
    site = pool(2)
    site.do(commands.SetPaused(True, tag="at=2"))
    assert attempts_after_loss(site, start(site)) == [LOST, SKIPPED]


@pytest.mark.parametrize("more", [{"on": ("host1",)}, {"schedule": "@reboot"}])
def test_a_run_that_belongs_to_its_machine_stays(more):
    site = pool(2)
    assert attempts_after_loss(site, start(site, **more)) == [LOST, SKIPPED]


def test_the_rerun_of_a_job_for_all_machines_stays():
    site = pool(2)
    assert attempts_after_loss(site, start(site, tags=WORKERS)) == [LOST, SKIPPED, ("host2", 1, Status.SUCCESS)]


@pytest.mark.parametrize("heartbeat_delay", [0, 1.5])
@pytest.mark.parametrize("more", [{}, {"tags": {"at": "1"}}])
def test_the_rerun_stays_on_a_machine_that_is_back(heartbeat_delay, more):
    site = pool(2)
    uid = start(site, **more)
    return_without_heartbeats(site)
    site.run(heartbeat_delay)
    site.world.hold = None
    site.world.release()
    site.run(15)
    assert attempts(site, uid) == [LOST, ("host1", 2, Status.SUCCESS)]


def test_a_report_counts_even_if_no_heartbeat_follows():
    site = pool(2)
    uid = start(site)
    return_without_heartbeats(site)
    site.run(15)
    assert attempts(site, uid) == [LOST, ("host2", 2, Status.SUCCESS)]


def test_the_retry_of_a_failure_stays():
    site = pool(2)
    site.fails = lambda _host: True
    uid = start(site, retries=1, retry_delay_us=30 * SECOND_US)
    site.run(6)
    assert attempts_after_loss(site, uid) == [("host1", 1, Status.FAILED), SKIPPED]
