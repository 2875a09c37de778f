"""Scenarios about child jobs."""

from __future__ import annotations

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.run_variables import time_variable
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import WORKERS, Site, every
from tests.unit.core.catalog import lost_parents


def scheduled_rounds():
    """A child is enabled. Its parents have a schedule, a parent, and a more frequent schedule. After two rounds, one
    runs manually and for a past time, and is then disabled."""
    site = Site()
    begin = site.run_to(0.5, of=20)
    first = put(site.world, "first", "5/20 * * * * *", tags=WORKERS)
    put(site.world, "root", "7/20 * * * * *", tags=WORKERS)
    put(site.world, "second", "@manually", parent_jobs=("root",), tags=WORKERS)
    put(site.world, "frequent", "2/10 * * * * *", tags=WORKERS)
    child = put(site.world, "child", "@manually", parent_jobs=("first", "second", "frequent"), disabled=True)
    site.edit(child, disabled=False)
    site.run(30)
    site.do(commands.RunJob("first"))
    site.do(commands.RunJob("first", time_variable((begin + 5) * SECOND_US)))
    site.edit(first, disabled=True)
    site.run(40)
    return whole_log(led(site.world))


def recovered_retry():
    """The cluster is recovered while the retry of a parent waits on one of two machines."""
    return lost_parents.recover_before_the_retry(lost_parents.family(retries=1)).log


def moved_loss():
    """A parent is lost before its start, and catches up on another machine."""
    book = lost_parents.unstarted_loss()
    book.end(lost_parents.start_waiting(book, 3))
    return book.log


def manual_failure():
    """A child fails, and so does a plain manual run of it. It succeeds after a repeat of its parent."""
    site = Site()
    site.run_to(0.5, of=20)
    site.fails = lambda _host: len(site.starts) in (1, 2)
    put(site.world, "job", every(20), tags=WORKERS)
    put(site.world, "child", "@manually", parent_jobs=("job",), tags=WORKERS)
    due = site.run_to(2, of=20)
    site.do(commands.RunJob("child"))
    site.run(2)
    site.do(commands.RunJob("job", time_variable(due * SECOND_US)))
    site.run(2)
    return whole_log(led(site.world))
