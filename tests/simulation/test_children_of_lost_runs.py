"""The child of a lost run follows the real result, when that arrives."""

import pytest

from meshcron.domain import commands
from tests.released.scenes_times import lose_an_order
from tests.simulation.scenes import put
from tests.simulation.standalone_scenes import WORKERS, Site


@pytest.mark.parametrize(("fails", "statuses"), [(False, ["skipped", "success"]), (True, ["skipped"])])
def test_a_late_success_starts_the_child_although_the_rerun_was_given_up(fails, statuses):
    site = Site()
    put(site.world, "job", "@manually", tags=WORKERS, on_lost="rerun")
    child = put(site.world, "child", "@manually", parent_jobs=("job",), tags={"at": "0"})
    site.lasts, site.fails = 20, lambda host: fails and host is site.worker
    site.do(commands.RunJob("job"))
    site.lasts = 0.01
    site.cut_off(200)
    site.heal(10)
    assert [one.status.value for one in site.records(child)] == statuses


@pytest.mark.parametrize("on_lost", ["lost", "rerun"])
@pytest.mark.parametrize("fails", [False, True])
def test_a_lost_run_that_never_started_starts_its_children_when_it_has_caught_up(on_lost, fails):
    site = Site()
    site.lasts, site.fails = 20, lambda host: fails and host is site.worker
    job = lose_an_order(site, on_lost=on_lost)
    child, cleanup = (
        put(site.world, when, "@manually", parent_jobs=("job",), tags={"at": "0"}, when=when)
        for when in ("success", "always")
    )
    site.run(200)
    site.heal(10)
    assert [one.uid for one in site.starts] == [cleanup, job]
    site.run(20)
    assert [one.uid for one in site.starts] == [cleanup, job, *[child] * (not fails)]
