"""A machine that shuts down reports the runs that this has ended, and holds nothing while it is off."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.domain.reasons import MACHINE_RESTARTED
from meshcron.formats.messages import AGENT_WAS_AWAY
from tests.simulation.scenes import led, put, run_now
from tests.simulation.standalone_scenes import WORKERS, Site, every

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

SERVER = {"at": "0"}
INTERRUPTED = (Status.FAILED, MACHINE_RESTARTED)
SUCCEEDED = (Status.SUCCESS, "")


def home(*, sleeps=True, voters=1):
    site = Site(voters=voters)
    site.worker.crash()
    site.worker.facts = {SOMETIMES_OFFLINE: "true"} if sleeps else {}
    site.worker.start()
    site.worker.boot_start = site.worker.starts_taken
    site.add_receiver()
    site.run(3)
    return site


@pytest.fixture
def site():
    """A server, and a laptop that may sleep."""
    return home()


def start(site, name="backup", schedule="@manually", lasts=1000, **more):
    """Start a manual run, by default on the laptop, and let it run for a second. Returns the job's uid."""
    uid = put(site.world, name, schedule, **{"tags": WORKERS, **more})
    site.lasts = lasts
    run_now(site.world, name)
    site.run(1)
    site.lasts = 0.01
    return uid


def shut_down(site, host=None, within=3, **how):
    host = host or site.worker
    host.shut_down(**how)
    assert site.world.run_until(lambda: not host.is_up, within)


def boot(site, host=None):
    (host or site.worker).start()
    site.run(8)


def results(site, uid):
    return [(one.status, one.reason) for one in sorted(site.records(uid), key=lambda one: one.index)]


def events(site):
    messages = {one.id: one for one in site.world.notified}.values()
    return [(notice.job, notice.event) for message in messages for notice in message.notices if notice.job]


def locks(site):
    return list(led(site.world).agent.state.locks.holders)


@pytest.mark.parametrize("code", [None, 0])
def test_a_run_that_the_shutdown_ends_fails_at_once_and_releases_its_lock(site, code):
    backup = start(site, lock="nas")
    other = start(site, "other", lasts=0.01, lock="nas", tags=SERVER)
    shut_down(site, code=code)
    site.run(5)
    assert (results(site, backup), results(site, other), locks(site)) == ([INTERRUPTED], [SUCCEEDED], [])
    boot(site)
    assert (results(site, backup), events(site)) == ([INTERRUPTED], [("backup", "failure")])


def test_a_run_keeps_its_lock_while_it_cleans_up_and_if_it_outlasts_the_agent(site):
    backup = start(site, lock="nas")
    shut_down(site, cleanup_us=60 * SECOND_US, within=21)
    site.run(20)
    assert (results(site, backup), locks(site)) == ([(Status.RUNNING, "")], ["nas"])
    boot(site)
    assert (results(site, backup), locks(site)) == ([(Status.LOST, MACHINE_RESTARTED)], [])


def test_without_a_leader_the_agent_exits_after_2_s_and_reports_after_the_boot(site):
    backup = start(site, lock="nas")
    site.voter.crash()
    shut_down(site, code=0, within=2.2)
    site.voter.start()
    boot(site)
    assert (results(site, backup), locks(site)) == ([INTERRUPTED], [])


def test_the_released_lock_does_not_go_to_another_run_of_the_machine_that_shuts_down(site):
    start(site, lock="nas")
    queued = put(site.world, "prune", every(30), tags=WORKERS, lock="nas")
    site.run_to(1, of=30)
    shut_down(site)
    site.run(5)
    assert (locks(site), len(site.starts)) == ([], 1)
    boot(site)
    assert results(site, queued) == [SUCCEEDED]


@pytest.mark.parametrize("seconds", [-1, -0.4, 2])
def test_a_run_that_is_due_during_the_shutdown_waits_for_the_boot_without_its_lock(site, seconds):
    start(site)
    site.run_to(1, of=60)
    due = put(site.world, "prune", every(60), tags=WORKERS, lock="nas")
    site.run_to(-5 if seconds > 0 else seconds, of=60)
    shut_down(site, cleanup_us=8 * SECOND_US, within=9)
    assert (locks(site), len(site.starts)) == ([], 1)
    boot(site)
    assert (results(site, due), events(site)) == ([SUCCEEDED], [("backup", "failure")])


@pytest.mark.parametrize("more", [{}, {"retry_delay_us": 10 * SECOND_US}, {"needs": ("host0",)}, {"max_parallel": 1}])
@pytest.mark.parametrize("sleeps", [True, False])
def test_the_retry_waits_for_the_boot_without_the_lock(sleeps, more):
    """The laptop is off for longer than the `start_deadline`. Any other machine returns within it."""
    site = home(sleeps=sleeps)
    backup = start(site, lock="nas", retries=1, start_deadline_us=(20 if sleeps else 90) * SECOND_US, **more)
    child = put(site.world, "child", "@manually", tags=SERVER, parent_jobs=("backup",))
    shut_down(site)
    site.run(40)
    assert (locks(site), results(site, child)) == ([], [])
    boot(site)
    assert (results(site, backup), results(site, child), events(site)) == ([INTERRUPTED, SUCCEEDED], [SUCCEEDED], [])


def test_a_retry_whose_machine_stays_off_is_a_failure():
    site = home(sleeps=False)
    backup = start(site, retries=1, start_deadline_us=20 * SECOND_US)
    shut_down(site)
    site.run(40)
    assert [status for status, _ in results(site, backup)] == [Status.FAILED, Status.SKIPPED]
    assert events(site) == [("backup", "failure")]


def test_the_retry_keeps_its_delay_after_a_quick_boot(site):
    backup = start(site, retries=1, retry_delay_us=30 * SECOND_US)
    shut_down(site)
    boot(site)
    assert len(site.starts) == 1
    site.run(25)
    assert results(site, backup) == [INTERRUPTED, SUCCEEDED]


@pytest.mark.parametrize("sleeps", [True, False])
@pytest.mark.parametrize("job_is_first", [False, True])
def test_a_reboot_job_with_a_lock_is_killed_without_an_alert(sleeps, job_is_first):
    site = home(sleeps=sleeps)
    sensor = start(site, "sensor", "@reboot", lock="port")
    if job_is_first:
        site.worker.launcher.end(site.starts[-1].execution_id, None, 15)
        site.run(1)
    shut_down(site)
    site.run(20)
    assert (results(site, sensor), locks(site), events(site)) == ([(Status.KILLED, MACHINE_RESTARTED)], [], [])


def test_a_job_that_reboots_its_machine_succeeds_only_after_the_boot(site):
    patch = start(site, "patch", reboots=True)
    shut_down(site)
    site.run(20)
    assert results(site, patch) == [(Status.RUNNING, "")]
    boot(site)
    assert results(site, patch) == [SUCCEEDED]


def test_a_leader_that_shuts_down_records_its_own_runs():
    site = home(voters=3)
    leader = led(site.world)
    backup = start(site, lock="nas", tags={"at": leader.tags["at"]})
    shut_down(site, leader)
    site.run(10)
    assert (results(site, backup), locks(site)) == ([INTERRUPTED], [])


def test_a_standalone_run_is_reported_and_retried_after_the_boot(site):
    site.lasts = 1000
    uid = site.add("snapshot", every(60), retries=1)
    site.run_to(1, of=60)
    site.lasts = 0.01
    shut_down(site, code=0)
    site.run(20)
    boot(site)
    assert results(site, uid) == [INTERRUPTED, SUCCEEDED]


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_run_that_no_other_machine_can_take_is_handed_back_only_once_and_starts_after_the_boot(is_leader):
    site = home(sleeps=False, voters=3 if is_leader else 1)
    host = led(site.world) if is_leader else site.worker
    tags = {"at": f"{host.tags['at']}:1"}
    start(site, tags=host.tags)
    uid = put(site.world, "sync", every(30), tags=tags)
    assert site.world.run_until(lambda: uid in {one.uid for one in led(site.world).agent.state.open.values()}, 35)
    site.run(0.1)
    shut_down(site, host, within=6, cleanup_us=2 * SECOND_US)
    assert sum(one.uid == uid for one in site.world.latest_records.values()) <= 2
    boot(site, host)
    assert results(site, uid) == [(Status.SKIPPED, AGENT_WAS_AWAY), SUCCEEDED]
    assert events(site) == [("backup", "failure")]


@pytest.mark.parametrize("workers", [0, 1])
def test_the_runs_that_wait_when_the_only_voter_shuts_down_start_after_its_boot(workers):
    site = Site(workers=workers)
    site.fails = lambda _host: True
    retried = start(site, "sync", lasts=0.01, tags=SERVER, retries=1, retry_delay_us=6 * SECOND_US)
    site.fails = lambda _host: False
    backup = start(site, lock="nas", tags=SERVER)
    queued = [start(site, name, lock="nas", tags=SERVER) for name in ("prune", "check")]
    shut_down(site, site.voter, cleanup_us=4 * SECOND_US, within=7)
    site.run(300)
    boot(site, site.voter)
    site.run(10)
    assert [results(site, uid) for uid in (backup, *queued)] == [[INTERRUPTED], [SUCCEEDED], [SUCCEEDED]]
    assert [status for status, _ in results(site, retried)] == [Status.FAILED, Status.SUCCESS]
