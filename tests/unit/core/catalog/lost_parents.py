"""Catalogs in which the run of a parent job is interrupted."""

from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY
from tests.unit.core.book import Book
from tests.unit.core.disk import member, second

RECOVERED = entries.Recovered(member(1), second(60), 1)


def family(**fields):
    """Three machines, a job, and a child that runs on the job's machines."""
    book = Book(members=3)
    book.put(**fields)
    book.put("child", schedule="@manually", parent_jobs=("job",), on_parent=True)
    return book


def start_waiting(book, number):
    """Start the only waiting run on a machine, and return its execution."""
    [run] = book.waiting
    [execution] = book.launch_pending(run.key, targets=(number,)).opened
    return execution


def recover_before_the_retry(book):
    """The job succeeds on the first machine and fails on the second. Then the cluster is recovered."""
    good, bad = book.launch(1, targets=(1, 2)).opened
    book.end(good)
    book.end(bad, success=False)
    book.apply(RECOVERED)
    return book


def lose_unstarted(book, execution):
    """An execution is lost, and its machine then reports that it never started."""
    book.end(execution, "lost", at=30)
    book.end(execution, "skipped", at=40, reason=AGENT_WAS_AWAY)


def unstarted_loss(**fields):
    """A job for any one machine is lost on the second, and waits to catch up."""
    book = family(tags={"role": "web:1"}, **fields)
    opened = book.launch(1, targets=(2,)).opened
    lose_unstarted(book, opened[0] if opened else start_waiting(book, 2))
    return book
