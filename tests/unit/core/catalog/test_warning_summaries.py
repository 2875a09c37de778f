"""Runs with a warning in the daily summary."""

from msgspec.structs import replace

from meshcron.core.catalog.state.summaries import JobCount
from meshcron.domain.notices import Message
from meshcron.formats import entries
from meshcron.runtime.notify.text import Formatter
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run
from tests.unit.core.disk import second


def test_the_summary_counts_each_run_with_a_warning_once_and_as_a_success():
    book = Book(members=2)
    add(book, digest="07:00")
    book.apply(entries.SummaryDue("ops", second(0), second(0)))
    book.put(warning_exit_codes=(24,))
    for tick in (1, 2):
        first, last = book.launch(tick, targets=(1, 2)).opened
        [clean] = book.result(first, at=tick).items
        warned = replace(clean, has_warning=True, ending=replace(clean.ending, exit_code=24))
        book.apply(entries.Results(second(tick), (warned,)))
        book.restart()
        book.end(last, at=tick)
    run(book, 3, 0, 0)

    notices, _ = book.state.summaries.close("ops", second(60))
    summary = Formatter(lambda: "").render(Message(id="m", receiver="ops", notices=tuple(notices)))
    assert summary.title == "Summary: 3 runs, all succeeded, 1 job with a warning"
    assert summary.text.splitlines()[1:4] == ["", "Succeeded with a warning:", "  job, 2 times: exit code 24"]


def test_a_counter_without_a_warning_is_stored_without_the_fields_for_one():
    assert JobCount("ops", 1, "job", failed=2).encoded() == '["ops",1,"job",2,0,"",""]'
