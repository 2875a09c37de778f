"""Calendars on the web page."""

from __future__ import annotations

from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser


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
