"""iCalendar files on a real agent, and the limits of the child process that reads them."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import psutil
import pytest

from meshcron.errors import InvalidRequest
from meshcron.runtime.calendars import reader
from tests.integration.agent.conftest import agent
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.unit.runtime.calendars.files import ics

__all__ = ["agent"]

pytestmark = pytest.mark.slow

ENDLESS = ics("DTSTART:20000101T000000 RRULE:FREQ=SECONDLY;BYSETPOS=2")
"""A calendar whose rule makes the parser search every second for an occurrence that does not exist."""


def readers(pid: int | None = None) -> list[psutil.Process]:
    found = []
    for child in psutil.Process(pid).children():
        with suppress(psutil.NoSuchProcess):
            if "meshcron.runtime.calendars.child" in child.cmdline():
                found.append(child)
    return found


def test_an_agent_parses_a_calendar_file_in_a_child_process(agent, tmp_path):
    """The agent keeps serving requests while the child process parses a file. If the child is killed, the calendar
    keeps its previous days."""
    day = (datetime.now(UTC) + timedelta(10)).date()
    file = tmp_path / "holidays.ics"
    file.write_text(ics(f"SUMMARY:Fair DTSTART:{day - timedelta(1):%Y%m%d}T230000Z DURATION:PT24H"))
    done = meshcron("calendar", "set", "holidays", file, "--data-dir", agent.directory)
    assert done.stdout == f'Saved calendar "holidays". Entries: 1. Last day: {day}.\n'
    assert "warning: the event 'Fair' has UTC times" in done.stderr
    agent.add("backup", schedule="@daily", skip=["holidays"])
    assert f"the calendar 'holidays' ends on {day}" in meshcron("status", "--data-dir", agent.directory).stderr
    with ThreadPoolExecutor() as pool:
        request = pool.submit(agent.client, "PUT", "/v1/calendars/holidays", {"text": ENDLESS})
        [child] = wait_for(lambda: readers(agent.process.pid), "the child process")
        child.suspend()
        agent.add("meanwhile")
        child.kill()
        assert request.result().status == 400
    assert agent.call("GET", "/v1/calendars/holidays")["days"] == [{"from": str(day), "to": str(day), "name": "Fair"}]


@pytest.mark.parametrize(
    ("limit", "value", "text", "why"),
    [
        ("CPU_SECONDS_MAX", 1, ENDLESS, "more than 1 s of processor time"),
        ("WALL_SECONDS_MAX", 0.2, ENDLESS, "timed out after 0.2 s"),
        ("MEMORY_BYTES_MAX", 64 << 20, ics("DTSTART:20000101T000000 RRULE:FREQ=SECONDLY"), "64 MiB of memory"),
    ],
    ids=["processor", "wall", "memory"],
)
def test_the_calendar_parser_is_stopped_at_its_cpu_time_and_memory_limits(monkeypatch, limit, value, text, why):
    monkeypatch.setattr(reader, "CPU_SECONDS_MAX", 20)
    monkeypatch.setattr(reader, "WALL_SECONDS_MAX", 120)
    monkeypatch.setattr(reader, limit, value)
    with pytest.raises(InvalidRequest, match=why):
        asyncio.run(reader.CalendarReader().read(text, 1_800_000_000_000_000))
    assert not readers()


def test_agent_startup_does_not_import_the_icalendar_libraries():
    program = "import sys, meshcron.daemon.main; print({'icalendar', 'recurring_ical_events'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"


def test_a_file_in_windows_1252_gives_its_days_and_names_the_remedy(agent, tmp_path):
    """A dash between two dates is unreadable too. That file is refused, because the dash decides the days."""
    file = tmp_path / "holidays"

    def set_calendar(text):
        file.write_bytes(text.encode("cp1252"))
        done = meshcron("calendar", "set", "holidays", file, "--data-dir", agent.directory)
        assert '"CSV UTF-8"' in done.stderr
        return done.returncode, agent.call("GET", "/v1/calendars/holidays")["days"]

    days = [{"from": "2099-12-24", "to": "2099-12-26", "name": "No\ufffdl"}]
    assert set_calendar("F\u00eate;von;bis\r\nNo\u00ebl;24.12.2099;26.12.2099\r\n") == (0, days)
    assert set_calendar("2099-12-01 \u2013 2099-12-05") == (2, days)
    assert set_calendar(ics("SUMMARY:No\u00ebl DTSTART:20991224 DTEND:20991227").replace("\n", "\r")) == (0, days)
