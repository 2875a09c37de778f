"""The jobs of two users hang, and the other jobs of their machine still start on time."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core import events
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.reasons import MISSED, NO_FREE_SLOT
from tests.simulation.host import Host
from tests.simulation.standalone_scenes import Site, every, is_gapless

HANGS_S = 60
JOBS_PER_USER = 16


@pytest.mark.parametrize("standalone", [False, True])
def test_users_whose_jobs_hang_delay_no_other_jobs_before_or_after_a_restart(*, standalone: bool) -> None:
    site = Site()
    site.worker.slots, site.worker.facts = 16, {"meshcron.user": "root", "meshcron.run_as": "anna,bob"}
    site.power_cycle(0)
    site.run(10)
    hanging: dict[int, str] = {}
    until, started = site.now + HANGS_S, site.world.conditions.started

    def start(host: Host, execution_id: str) -> tuple[int, int]:
        code, lasts_us = started(host, execution_id)
        hangs = site.starts[-1].uid in hanging and site.now < until
        return code, int((until - site.now) * SECOND_US) if hangs else lasts_us

    def add_hanging_jobs(user: str) -> None:
        for number in range(JOBS_PER_USER):
            options = {"standalone": standalone, "start_deadline_us": 5 * SECOND_US, "catch_up": "skip"}
            hanging[site.add(f"{user}-{number}", every(4), run_as_user=user, **options)] = user

    def assert_on_time(uid: int, seconds: int) -> None:
        first = len(site.starts)
        site.run(seconds)
        starts = [start for start in site.starts[first:] if start.uid == uid]
        assert len(starts) >= seconds - 1
        assert is_gapless([start.tick for start in starts])
        assert max(start.at - start.tick for start in starts) < 0.5

    site.world.conditions.started = start  # type: ignore[method-assign]
    of_root = [site.add("ordered", standalone=False), site.add("local")]
    add_hanging_jobs("anna")
    site.run(5)
    assert_on_time(site.add("of-bob", run_as_user="bob", standalone=standalone), 5)
    site.do(commands.DeleteJob("of-bob"))
    add_hanging_jobs("bob")
    site.run(5)
    for uid in of_root:
        assert_on_time(uid, 4)
    site.worker.crash()
    site.worker.start()
    site.run(4)
    for uid in of_root:
        assert_on_time(uid, 4)
    assert site.now < until
    assert Counter(hanging[start.uid] for start in site.starts if start.uid in hanging) == {"anna": 12, "bob": 2}
    site.run(until - site.now + 2)
    reason = f"{MISSED if standalone else NO_FREE_SLOT}; user anna has 12 of 16 slots"
    assert site.skips(list(hanging)[JOBS_PER_USER - 1])[0][0] == reason


def test_a_reload_of_run_as_moves_the_running_and_waiting_runs_to_their_users() -> None:
    site = Site()
    site.worker.slots, site.worker.facts = 16, {"meshcron.user": "root"}
    site.power_cycle(0)
    site.run(10)
    started = site.world.conditions.started

    def hang(host: Host, execution_id: str) -> tuple[int, int]:
        return started(host, execution_id)[0], HANGS_S * SECOND_US

    site.world.conditions.started = hang  # type: ignore[method-assign]
    for number in range(7):
        site.add(f"anna-{number}", every(1), run_as_user="anna", standalone=False, start_deadline_us=30 * SECOND_US)
    site.run(8)
    assert len(site.starts) == 14  # two slots are kept for jobs that have none

    site.worker.give(events.RunAsChanged(("anna", "bob")))
    site.add("anna-late", every(1), run_as_user="anna", standalone=False)
    of_bob = site.add("of-bob", every(1), run_as_user="bob", standalone=False)
    site.run(6)
    assert [start.uid for start in site.starts[14:]] == []

    site.worker.give(events.RunAsChanged(()))
    site.run(1)
    assert of_bob in [start.uid for start in site.starts[14:]]
