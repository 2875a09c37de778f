"""A child job waits for the machine whose shutdown has ended its parent, as long as the parent's retry would."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from tests.simulation.scenes import put
from tests.simulation.standalone_scenes import WORKERS
from tests.simulation.test_shutdowns import SERVER, boot, events, home, shut_down, start

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

SHORT = {"start_deadline_us": 20 * SECOND_US}
ON_LAPTOP = {"on_parent": False, "tags": WORKERS}


def add_cleanup(site, **more):
    fields = {"parent_jobs": ("backup",), "on_parent": True, "when": "always", **SHORT, **more}
    return put(site.world, "cleanup", "@manually", **fields)


def statuses_after_boot(site, uid):
    site.run(45)
    boot(site)
    return [one.status for one in site.records(uid)]


@pytest.mark.parametrize(
    "more", [{}, ON_LAPTOP, {"when": "failure"}, {"only_if": "true"}, {"needs": ("host0",), "wake": True}]
)
def test_the_child_starts_after_the_boot(more):
    site = home()
    start(site, **SHORT)
    cleanup = add_cleanup(site, **more)
    shut_down(site)
    assert (statuses_after_boot(site, cleanup), events(site)) == ([Status.SUCCESS], [("backup", "failure")])


@pytest.mark.parametrize("obstacle", ["lock", "pause"])
def test_the_child_keeps_its_deadline_through_another_wait_and_a_restart_of_the_leader(obstacle):
    site = home()
    start(site, **SHORT)
    cleanup = add_cleanup(site, lock="nas")
    if obstacle == "lock":
        start(site, "other", lasts=18, lock="nas", tags=SERVER)
    else:
        site.do(commands.SetPaused(True))
    shut_down(site)
    site.voter.crash()
    site.voter.start()
    site.run(15)
    site.do(commands.SetPaused(False))
    assert statuses_after_boot(site, cleanup) == [Status.SUCCESS]


def test_the_child_waits_although_another_machine_finishes_the_parent():
    site = home()
    start(site, lasts=6, tags=None, **SHORT)
    cleanup = add_cleanup(site)
    shut_down(site)
    assert statuses_after_boot(site, cleanup) == [Status.SUCCESS] * 2


@pytest.mark.parametrize(
    ("parent_s", "child_s", "expected"), [(20, 20, Status.SKIPPED), (90, 20, Status.SUCCESS), (20, 90, Status.SUCCESS)]
)
def test_the_longer_deadline_applies_on_a_machine_that_should_stay_online(parent_s, child_s, expected):
    site = home(sleeps=False)
    start(site, start_deadline_us=parent_s * SECOND_US)
    cleanup = add_cleanup(site, start_deadline_us=child_s * SECOND_US)
    shut_down(site)
    assert statuses_after_boot(site, cleanup) == [expected]


def test_the_child_of_a_run_that_failed_by_itself_keeps_its_own_deadline():
    site = home()
    site.fails = lambda host: host is site.voter
    start(site, lasts=6, tags=SERVER)
    cleanup = add_cleanup(site, **ON_LAPTOP)
    shut_down(site)
    assert statuses_after_boot(site, cleanup) == [Status.SKIPPED]


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"on_parent": False, "tags": SERVER}, Status.SUCCESS),
        ({"when": "success"}, Status.SKIPPED),
        ({"catch_up": "skip"}, Status.SKIPPED),
    ],
)
def test_other_children_do_not_wait_for_the_boot(more, expected):
    site = home()
    start(site)
    cleanup = add_cleanup(site, **more)
    shut_down(site)
    site.run(3)
    assert [one.status for one in site.records(cleanup)] == [expected]
