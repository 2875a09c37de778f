"""Scenarios of a cluster that runs for years: moved parents, removals, repaired receivers and repeated losses."""

from __future__ import annotations

from meshcron.domain.constants import DAY_US
from meshcron.formats import entries
from tests.released.scenes_times import lose_an_order
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import WORKERS, Site
from tests.unit.core.book import Book
from tests.unit.core.catalog import notifying
from tests.unit.core.disk import member, second


def kept_order():
    """The later of two parents moves away from the other by more than a quarter of their interval."""
    site = Site()
    site.run_to(10.5, of=20)
    put(site.world, "first", "5/20 * * * * *", tags=WORKERS)
    moved = put(site.world, "second", "7/20 * * * * *", tags=WORKERS)
    put(site.world, "child", "@manually", parent_jobs=("first", "second"))
    site.run(25)
    site.edit(moved, schedule="13/20 * * * * *")
    site.run(40)
    return whole_log(led(site.world))


def recovery_after_removal():
    """A member applies its own removal, and the cluster is then recovered on it."""
    book = Book(members=3)
    book.apply(entries.Roster((member(1).node_id, member(2).node_id)))
    book.apply(entries.MemberRemove(3, second(1)))
    book.apply(entries.Recovered(member(3), second(2), 1))
    return book.log


def repaired_receiver():
    """A receiver rejects a message permanently, and later accepts a test."""
    book = Book()
    notifying.add(book)
    book.put()
    notifying.run(book, 1, 1)
    address = ("ops", "")
    book.apply(entries.NoticeTry(second(60), (address,)))
    message = book.state.notices.queues[address].message()
    book.apply(entries.NoticeOutcome(second(60) + DAY_US, ((message.id, *address, "HTTP 404"),)))
    book.apply(entries.NoticeOutcome(second(120), (("", *address, ""),)))
    return book.log


def repeated_loss():
    """A run is lost before its start, and again while it catches up. Its rerun is given up, and then it succeeds."""
    site = Site()
    lose_an_order(site, on_lost="rerun")
    put(site.world, "child", "@manually", parent_jobs=("job",), tags={"at": "0"})
    site.run(200)
    site.lasts = 30
    site.heal(10)
    site.lasts = 0.01
    site.cut_off(200)
    site.heal(10)
    return whole_log(led(site.world))
