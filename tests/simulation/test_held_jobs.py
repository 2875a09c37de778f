"""The status of a job that a pause or a blackout keeps from running, or whose run waits."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import HOST_TAG
from meshcron.runtime.schedules import Schedules
from meshcron.service.health.status import Statuses
from tests.simulation.scenes import led, put, run_now, standing
from tests.simulation.standalone_scenes import WORKERS, Site, every

DEADLINE = {"start_deadline_us": 40 * SECOND_US}


@pytest.fixture
def site():
    site = Site(workers=2)
    for host in site.workers:
        host.crash()
        host.facts = {HOST_TAG: host.name}
        host.start()
    site.run(5)
    return site


def statuses(site, *uids):
    """From one `Statuses`, as in a request, so that jobs which look alike share its cache."""
    leader = led(site.world)
    found = Statuses(
        leader.agent.state,
        standing(leader).member_views(),
        site.world.true_wall_us,
        is_blacked_out=Schedules(leader.agent, leader.now).is_blacked_out,
    )
    return [found.of(site.job(uid)) for uid in uids]


def words(site, *uids):
    return [one.status for one in statuses(site, *uids)]


def on(host):
    return {HOST_TAG: host.name}


def pause(site, host, **more):
    site.do(commands.SetPaused(True, tag=f"{HOST_TAG}={host.name}", **more))


def test_a_job_is_paused_while_all_of_its_machines_are(site):
    ((key, value),) = WORKERS.items()
    targets = {"pinned": on(site.worker), "each": WORKERS, "one": {key: f"{value}:1"}, "all": None}
    uids = [put(site.world, name, every(4), tags=tags) for name, tags in targets.items()]
    site.run(5)
    pause(site, site.worker)
    site.run(9)
    note = f"{site.worker.name} is paused"
    found = statuses(site, *uids)
    assert [(one.status, one.note) for one in found] == [("paused", note), ("ok", note), ("ok", ""), ("ok", note)]
    assert found[0].reason() == f"{note}."
    site.do(commands.SetPaused(True, tag=f"{key}={value}", until_wall_us=site.world.true_wall_us + 10 * SECOND_US))
    assert words(site, *uids) == ["paused", "paused", "paused", "ok"]
    assert [" until " in one.reason() for one in statuses(site, *uids)] == [False, True, True, False]
    site.run(15)
    assert words(site, *uids) == ["paused", "ok", "ok", "ok"]
    site.do(commands.SetPaused(True))
    assert {one.reason() for one in statuses(site, *uids)} == {"The cluster is paused."}


def test_a_paused_machine_that_is_switched_off_causes_no_warning(site):
    ((key, value),) = WORKERS.items()
    pinned = put(site.world, "pinned", every(4), tags=on(site.worker))
    either = put(site.world, "either", "@yearly", tags={key: f"{value}:1"})
    site.run(5)
    pause(site, site.worker)
    site.worker.crash()
    site.run(30)
    assert words(site, pinned, either) == ["paused", "new"]
    site.do(commands.SetPaused(False, tag=f"{HOST_TAG}={site.worker.name}"))
    pause(site, site.workers[0])
    assert statuses(site, either)[0].note == f"{site.worker.name} is offline"


@pytest.mark.parametrize(("drain", "expected"), [(False, "ok"), (True, "paused")])
def test_the_pause_of_a_needed_machine_pauses_a_job_only_if_its_runs_wait(site, drain, expected):
    uid = put(site.world, "job", every(4), tags={"at": "0"}, needs=(site.worker.name,))
    site.run_to(1, of=4)
    pause(site, site.worker, drain=drain)
    site.run(8)
    assert words(site, uid) == [expected]


def test_a_job_whose_blackouts_cover_all_of_its_times_is_unrunnable(site):
    windows = {"before": "04:00-05:00", "covered": "02:00-04:00", "after": "Mon-Sat"}
    uids = [put(site.world, name, "0 3 * * *", blackout=(window,)) for name, window in windows.items()]
    assert words(site, *uids) == ["new", "unrunnable", "new"]
    assert statuses(site, uids[1])[0].reason() == "Its blackouts cover all of its scheduled times."
    site.edit(uids[1], schedule="0 5 * * *")
    assert words(site, uids[1]) == ["new"]


def wait_of(site, uid):
    [status] = statuses(site, uid)
    return status.status, status.is_warning


@pytest.mark.parametrize("fields", [{}, {"needs": ("host1",)}])
def test_a_wait_for_a_lock_is_a_warning_only_in_the_second_half_of_its_deadline(site, fields):
    site.lasts = 1000
    put(site.world, "holder", "@manually", tags=on(site.worker), lock="repo")
    uid = put(site.world, "job", "@manually", tags=on(site.worker), lock="repo", **DEADLINE, **fields)
    run_now(site.world, "holder")
    run_now(site.world, "job")
    site.run(18)
    assert wait_of(site, uid) == ("waiting", False)
    site.run(4)
    assert wait_of(site, uid) == ("waiting", True)


def test_a_wait_for_a_lock_is_a_warning_as_soon_as_its_holder_is_overdue(site):
    site.lasts = 1000
    holder = put(site.world, "holder", "@manually", tags=on(site.worker), lock="repo", overdue_after_us=40 * SECOND_US)
    uid = put(site.world, "job", "@manually", tags=on(site.worker), lock="repo")
    run_now(site.world, "holder")
    run_now(site.world, "job")
    site.run(5)
    assert wait_of(site, uid) == ("waiting", False)
    assert site.world.run_until(lambda: words(site, holder) == ["overdue"], 90)
    assert wait_of(site, uid) == ("waiting", True)
    assert statuses(site, uid)[0].reason() == "Waiting for lock repo, whose holder is overdue."


@pytest.mark.parametrize("schedule", ["@manually", every(4)])
def test_a_wait_for_only_if_is_a_warning_in_the_second_half_even_if_later_runs_replace_it(site, schedule):
    site.fails = lambda _host: True
    site.run_to(3, of=4)
    uid = put(site.world, "job", schedule, tags=on(site.worker), only_if="false", **DEADLINE)
    if schedule == "@manually":
        run_now(site.world, "job")
    site.run(15)
    assert wait_of(site, uid) == ("waiting", False)
    site.run(8)
    assert wait_of(site, uid) == ("waiting", True)


def test_a_wait_for_an_offline_machine_is_a_warning_at_once(site):
    uid = put(site.world, "job", "@manually", tags={"at": "0"}, needs=(site.worker.name,))
    site.worker.crash()
    site.run(10)
    run_now(site.world, "job")
    site.run(1)
    assert wait_of(site, uid) == ("waiting", True)


def test_the_descendants_of_a_job_are_paused_while_all_of_its_machines_are(site):
    def child(name, parent, schedule="@manually"):
        return put(site.world, name, schedule, tags={"at": "0"}, parent_jobs=(parent,))

    for name, tags in {"dump": on(site.worker), "each": WORKERS, "one": {"role": "worker:1"}}.items():
        put(site.world, name, every(4), tags=tags)
    others = [child("after-each", "each"), child("after-one", "one"), child("scheduled", "dump", every(4))]
    descendants = [child("upload", "dump"), child("verify", "upload")]
    site.run(4)
    site.run_to(1, of=4)
    pause(site, site.worker)
    site.run(8)
    assert words(site, *others) == ["ok"] * 3
    found = [(one.status, one.reason()) for one in statuses(site, *others, *descendants)]
    assert found[3:] == [("paused", f"Paused because {site.worker.name} is paused.")] * 2
    site.do(commands.SetPaused(False, tag=f"{HOST_TAG}={site.worker.name}"))
    assert words(site, *descendants) == ["ok"] * 2
