"""Scenarios about lost attempts, skipped machines, dropped notices, leaving holders and renamed machines."""

from __future__ import annotations

from meshcron.core.catalog.state.notice_queues import WAITING_IN_ALL_MAX
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import HOST_TAG
from meshcron.domain.reasons import AGENT_SILENT
from meshcron.formats import entries
from meshcron.formats.messages import ResultItem, StartedItem
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import Site, every
from tests.unit.core.book import Book
from tests.unit.core.catalog import notifying
from tests.unit.core.disk import second


def excused_loss():
    """An execution is lost. Its rerun fails, and the job's one retry is still available."""
    book = Book(members=2)
    book.put(on_lost="rerun", retries=1)
    [lost] = book.launch(1).opened
    book.apply(entries.Started((StartedItem(lost.id, second(1)),)))
    book.apply(entries.Results(second(70), (ResultItem(execution_id=lost.id, kind="lost", reason=AGENT_SILENT),)))
    [rerun] = book.launch_pending(book.waiting[0].key).opened
    book.end(rerun, success=False, at=80)
    return book.log


def skipped_server():
    """A run waits for an offline server, and then skips it for the next run. Only one child has `on_parent`."""
    book = Book(members=3)
    book.put()
    book.put("after", parent_jobs=("job",))
    book.put("local", parent_jobs=("job",), on_parent=True)
    book.end(book.launch(1, down=(2,)).opened[0])
    first, other = book.launch(2, targets=(1, 3), down=(2,)).opened
    book.end(first, at=2)
    book.launch(3, down=(2,))
    book.end(other, at=3)
    return book.log


def dropped_notices():
    """Five more clocks are wrong than the queues can hold notices. The first message reports the dropped ones."""
    book = Book()
    notifying.add(book, on=("clock",))
    clocks = tuple((f"pc{number}", "is 5m ahead") for number in range(WAITING_IN_ALL_MAX + 5))
    book.apply(entries.MachineStates(second(2), second(2), clocks=clocks))
    book.apply(entries.NoticeTry(second(3), (("ops", ""),)))
    message = book.state.notices.queues["ops", ""].head.message
    book.apply(entries.NoticeOutcome(second(4), ((message, "ops", "", ""),)))
    return book.log


def leaving_holder():
    """A standalone job with jitter moves to another machine during a run."""
    site = Site()
    site.lasts = 12
    uid = site.add(schedule=every(4), jitter=2 * SECOND_US)
    site.run(9)
    site.edit(uid, tags={"at": "0"})
    site.run(15)
    return whole_log(led(site.world))


def renamed_machine():
    """A paused machine with a pinned job boots as `nas`."""
    site = Site()

    def boot_as(name):
        site.worker.name, site.worker.facts = name, {HOST_TAG: name}
        site.power_cycle(1)
        site.run(15)

    boot_as(site.worker.name)
    put(site.world, "pinned", "@yearly", tags={HOST_TAG: site.worker.name})
    site.do(commands.SetPaused(True, tag=f"{HOST_TAG}={site.worker.name}"))
    boot_as("nas")
    return whole_log(led(site.world))
