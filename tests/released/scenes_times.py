"""Simulated scenarios about scheduled times."""

from __future__ import annotations

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.run_variables import time_variable
from meshcron.text.times import instant_text
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import WORKERS, Site, every


def _at(site, seconds):
    return f"@at {instant_text((int(site.now) + seconds) * SECOND_US)}"


def two_parents():
    """A child has a standalone parent in another zone, and one that is disabled twice: until just before its time, and
    until after it."""
    site = Site()
    site.run_to(0.5, of=20)
    site.add("first", "5/20 * * * * *", timezone="America/New_York")
    second = put(site.world, "second", "15/20 * * * * *", tags=WORKERS)
    put(site.world, "child", "@manually", parent_jobs=("first", "second"))
    for seconds in (8, 17):
        site.run_to(0.5, of=20)
        site.edit(second, disabled=True)
        site.run(seconds)
        site.edit(second, disabled=False)
    site.run(25)
    return whole_log(led(site.world))


def past_run():
    """One scheduled run of a `forbid` job waits behind the repeat of a failure, and the next is missed."""
    site = Site()
    site.add_receiver()
    site.fails = lambda _host: len(site.starts) == 0
    put(site.world, "job", every(10), tags=WORKERS, concurrency="forbid")
    failed = site.run_to(2, of=10)
    site.lasts = 22
    site.do(commands.RunJob("job", time_variable(failed * SECOND_US)))
    site.lasts = 0.01
    site.run(30)
    return whole_log(led(site.world))


def one_shots():
    """An ephemeral job is moved during its run, and a pause skips the only run of another job."""
    site = Site()
    site.add_receiver()
    site.lasts = 4
    moved = put(site.world, "moved", _at(site, 2), tags=WORKERS, ephemeral=True)
    put(site.world, "paused", _at(site, 5), paused_until=(int(site.now) + 10) * SECOND_US)
    site.world.deletable.add("moved")
    site.run(3)
    site.edit(moved, schedule=_at(site, 8))
    site.run(20)
    return whole_log(led(site.world))


def skipped_rerun():
    """A run is lost, its rerun finds the machine offline, and then its success arrives."""
    site = Site()
    put(site.world, "job", "@manually", tags=WORKERS, on_lost="rerun")
    put(site.world, "child", "@manually", parent_jobs=("job",), tags={"at": "0"})
    site.lasts = 20
    site.do(commands.RunJob("job"))
    site.lasts = 0.01
    site.cut_off(200)
    site.heal(10)
    return whole_log(led(site.world))


def lose_an_order(site, **fields):
    """Add an hourly job, and cut its machine off so shortly before the run that the leader still sends it there."""
    due = (int(site.now) // 10 + 2) * 10
    uid = put(site.world, "job", f"{due % 60} {due // 60 % 60} * * * *", tags=WORKERS, **fields)
    site.run(due - 3.2 - site.now)
    site.cut_off()
    return uid


def unstarted_loss():
    """A run is lost before it has started, and then catches up."""
    site = Site()
    lose_an_order(site)
    put(site.world, "child", "@manually", parent_jobs=("job",), tags={"at": "0"})
    site.run(200)
    site.heal(10)
    return whole_log(led(site.world))


def edited_order():
    """A job is edited while its order waits on a machine that is cut off."""
    site = Site()
    uid = lose_an_order(site)
    site.run(20)
    site.edit(uid, command="other")
    site.run(130)
    site.heal(10)
    return whole_log(led(site.world))
