"""The only voter resumes from a suspend, and what it knew about the other machines is out of date."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.model import Status
from tests.simulation.scenes import put
from tests.simulation.standalone_scenes import Site, every

ANY_WORKER = {"role": "worker:1"}


@pytest.mark.parametrize("lost_at", [0, 1])
@pytest.mark.parametrize("trigger", ["catch-up", "tick", "manual"])
def test_a_run_for_any_machine_avoids_one_that_has_failed_during_the_suspend(trigger, lost_at):
    site = Site(workers=2)
    site.world.silent_chance = 1
    site.run_to(1, of=30)
    uid = put(site.world, "job", "@manually" if trigger == "manual" else every(30), tags=ANY_WORKER)
    site.voter.suspend()
    site.run(1)
    site.workers[lost_at].crash()
    site.run_to(5 if trigger == "catch-up" else -1, of=30)
    site.voter.resume()
    if trigger == "manual":
        site.do(commands.RunJob("job"))
    site.run(6)
    assert [(record.agent, record.status) for record in site.records(uid)] == [
        (site.workers[1 - lost_at].name, Status.SUCCESS)
    ]
