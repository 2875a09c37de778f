"""The check for overdue jobs does not depend on the scheduler, so it also reports a bug in the scheduler."""

from meshcron.core.leader.scheduling.scheduler import Scheduler
from meshcron.formats import entries
from tests.simulation.health_scenes import home_with, status
from tests.simulation.scenes import led


def test_a_job_whose_ticks_disappear_is_overdue(monkeypatch):
    def drop_tick(scheduler, state, tick, *_):
        seat = state.uid, state.revision, state.epoch, tick, scheduler.rules.next_tick(state, tick)
        return [entries.Reseat((seat,))]

    with home_with(tags={"at": "server"}) as home:
        home.run_for(8)
        monkeypatch.setattr(Scheduler, "_decide_tick", drop_tick)
        home.run_for(60)
    assert [execution.status for execution in led(home.world).disk.executions.values()] == ["success"]
    assert (status(home), home.verdicts.events("ops", "backup")) == ("overdue", ["missed"])
    assert home.world.happened["must have heard of overdue"]
