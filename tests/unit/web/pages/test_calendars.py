"""Calendars on the web page."""

from __future__ import annotations

from datetime import date

from hypothesis import example, given
from hypothesis import strategies as st

from meshcron.core.schedule.calendars import calendar_body, days_body
from meshcron.web.calendar_text import lines_of
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.forms import errors, submit, values
from tests.unit.web.reading import page, words

LIST, ONE = "/ui/calendars", "/ui/calendars/holidays"
DAYS = ["2020-01-01", "2099-01-01 # New <Year>", "2099-12-24..2099-12-26"]


def add(browser: Browser) -> None:
    assert browser.send(LIST, name="holidays", text="\r\n".join(DAYS), do="set").status == 303


def stored(cluster: FakeCluster) -> list[str]:
    return lines_of(cluster.resources["calendar", "holidays"].body)


def text_of(browser: Browser) -> str:
    return browser.get("/ui/calendars").body.decode()


def test_a_calendar_is_listed_and_offers_removal_only_while_unused(admin: Browser, cluster: FakeCluster) -> None:
    """The page shows the future days of a calendar, and the jobs that skip them."""
    assert "No calendars yet" in text_of(admin)
    days = "2099-01-01 New <Year>\n2020-01-01"
    assert admin.send("/ui/calendars", name="holidays", text=days, do="set").status == 303
    assert "2099-01-01 New &lt;Year&gt;" in text_of(admin)
    assert "2020-01-01" not in text_of(admin)
    assert "Remove holidays" in text_of(admin)
    cluster.add_job("backup", skip=("holidays",))
    assert 'href="/ui/jobs/backup"' in text_of(admin)
    assert "Remove holidays" not in text_of(admin)


def test_an_invalid_calendar_is_rejected_and_stays_in_the_form(admin: Browser, cluster: FakeCluster) -> None:
    page = admin.send("/ui/calendars", name="holidays", text="someday", do="set")
    assert page.status == 400
    assert b"someday" in page.body
    assert not cluster.resources


def test_a_pasted_table_is_read_whole_or_refused(admin: Browser, cluster: FakeCluster) -> None:
    page = admin.send("/ui/calendars", name="holidays", text="2099-12-24 - 31 Closed", do="set")
    assert (page.status, b"may continue its date" in page.body, cluster.resources) == (400, True, {})
    table = 'start\tname\tstop\r\n2099-08-06\t"Closed;\r\nall"\t17 Aug 2099\r\n'
    assert admin.send("/ui/calendars", name="holidays", text=table, do="set").status == 303
    assert "2099-08-06 to 2099-08-17 Closed; all" in text_of(admin)


def test_adding_a_calendar_never_replaces_one(admin: Browser, cluster: FakeCluster) -> None:
    add(admin)
    add(admin)  # a form that is sent twice is no conflict
    response = admin.send(LIST, name=" holidays", text="2099-05-01", do="set")
    assert errors(response) == {
        "name": "A calendar with this name already exists. Choose another name, or edit its days."
    }
    assert (values(response, "calendar")["text"], stored(cluster)) == ("2099-05-01", DAYS)


def test_all_days_can_be_read_by_a_viewer_and_edited_by_an_editor(visit: Visit, cluster: FakeCluster) -> None:
    editor, viewer = visit().sign_in("editor"), visit().sign_in("viewer")
    add(editor)
    assert "2020-01-01 2099-01-01 New &lt;Year&gt; 2099-12-24 to 2099-12-26" in words(page(viewer, ONE))
    assert viewer.send(ONE, text="2099-05-01").status == 403
    shown = editor.get(ONE)
    assert submit(editor, ONE, shown, text=values(shown)["text"] + "\n2100-05-01 May Day").status == 303
    assert stored(cluster) == [*DAYS, "2100-05-01 # May Day"]


def test_two_edits_of_a_calendar_are_combined(admin: Browser, cluster: FakeCluster) -> None:
    add(admin)
    old = admin.get(ONE)
    theirs = [*DAYS[1:], "2100-01-01"]
    submit(admin, ONE, old, text="\n".join(theirs))
    rejected = submit(admin, ONE, old, text="someday")
    assert (list(errors(rejected)), values(rejected)["text"]) == (["text"], "someday")
    combined = submit(admin, ONE, rejected, text="date,name\n2020-01-01,\n2099-01-01,New <Year>\n2099-05-01,May")
    assert (combined.status, stored(cluster)) == (412, theirs)
    assert "The other user added: 2100-01-01 The other user removed: 2020-01-01" in words(combined.body.decode())
    assert submit(admin, ONE, combined).status == 303
    assert stored(cluster) == [DAYS[1], "2099-05-01 # May", "2100-01-01"]


def test_a_removed_calendar_returns_only_if_its_form_is_saved_again(admin: Browser, cluster: FakeCluster) -> None:
    add(admin)
    old = admin.get(ONE)
    cluster.resources.clear()
    kept = submit(admin, ONE, old, text="2099-05-01")
    assert (kept.status, cluster.resources) == (412, {})
    assert (submit(admin, ONE, kept).status, stored(cluster)) == (303, ["2099-05-01"])


def test_remove_asks_first_and_again_after_another_edit(admin: Browser, cluster: FakeCluster) -> None:
    add(admin)
    question = admin.send(LIST, do="remove", name="holidays")
    assert "Remove the calendar holidays?" in words(question.body.decode())
    submit(admin, ONE, admin.get(ONE), text="2099-05-01")
    again = submit(admin, LIST, question)
    assert ("Another user has just changed" in words(again.body.decode()), stored(cluster)) == (True, ["2099-05-01"])
    assert (submit(admin, LIST, again).status, cluster.resources) == (303, {})


NAME_PARTS = st.sampled_from([*'#",;|\t\n -1é', "###", "2027-03-04", "4 Mar 2027", "no", "#REF!", "Day"])


@given(
    st.lists(st.tuples(st.dates(date(1900, 1, 1)), st.integers(0, 3), st.lists(NAME_PARTS).map("".join)), min_size=1)
)
@example([(date(2027, 1, day), 0, f"Day {day}") for day in range(1, 32)])
def test_the_form_keeps_the_days_of_a_calendar_whatever_their_names(entries: list[tuple[date, int, str]]) -> None:
    last_ordinal = date.max.toordinal()
    days = [(day, date.fromordinal(min(day.toordinal() + more, last_ordinal)), name) for day, more, name in entries]
    lines = lines_of(days_body(days))
    again = lines_of(calendar_body("\n".join(lines)))
    assert [line.split()[0] for line in again] == [line.split()[0] for line in lines]
