"""The commands `calendar set`, `calendar ls`, `calendar show` and `calendar rm`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.schedule.calendars import calendar_body
from tests.unit.cli.conftest import Reply, refused

HOLIDAYS = {
    "name": "holidays",
    "days": [
        {"from": "2026-12-25", "to": "2026-12-25", "name": "Christmas"},
        {"from": "2026-12-28", "to": "2027-01-02", "name": ""},
    ],
    "jobs": ["backup"],
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_calendar_file_is_decoded_from_common_encodings(cli: Any, agent: Any, tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "days.txt"
    file.write_bytes("2026-12-25 No\u00ebl\r\n".encode(encoding))
    agent.will_respond("PUT", "/v1/calendars/holidays", Reply(201, HOLIDAYS))
    result = cli("calendar", "set", "holidays", str(file))
    assert result.stdout == 'Saved calendar "holidays". Entries: 2. Last day: 2027-01-02.\n'
    assert agent.requests[-1].body == {"text": "2026-12-25 No\u00ebl\r\n"}


def test_a_name_that_is_not_utf_8_is_sent_with_replacement_characters(cli: Any, agent: Any, tmp_path: Path) -> None:
    file = tmp_path / "days.csv"
    file.write_bytes("No\u00ebl;2026-12-25".encode("cp1252"))
    agent.will_respond("PUT", "/v1/calendars/holidays", Reply(201, HOLIDAYS))
    assert cli("calendar", "set", "holidays", str(file)).exit_code == 0
    assert agent.requests[-1].body == {"text": "No\ufffdl;2026-12-25"}


@pytest.mark.parametrize("content", ["2026-12-25".encode("utf-16-le"), b"PK\3\4\24\0"], ids=["utf-16", "xlsx"])
def test_a_calendar_file_that_is_not_text_is_refused(cli: Any, agent: Any, tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "days"
    file.write_bytes(content)
    result = cli("calendar", "set", "holidays", str(file))
    assert (result.exit_code, agent.requests) == (2, [])
    assert '"CSV UTF-8"' in result.stderr


@pytest.mark.parametrize("name", ["Moved from 2026-12-26", "to 2026-12-26", "31 Closed", "Closed, until 2 Jan"])
def test_calendar_set_reads_what_calendar_show_prints_for_a_name_with_numbers(cli: Any, agent: Any, name: str) -> None:
    days = [{"from": "2026-12-24", "to": "2026-12-24", "name": name}]
    agent.will_respond("GET", "/v1/calendars/holidays", Reply(200, HOLIDAYS | {"days": days}))
    printed = cli("calendar", "show", "holidays").stdout
    assert json.loads(calendar_body(printed)) == [["2026-12-24", "2026-12-24", name]]


def test_a_missing_calendar_file_is_an_error(cli: Any, agent: Any) -> None:
    result = cli("calendar", "set", "holidays", "/no/such/file")
    assert result.exit_code == 2
    assert "cannot read /no/such/file" in result.stderr
    assert not agent.requests


def test_calendar_ls_and_show_print_the_stored_days(cli: Any, agent: Any) -> None:
    """`calendar show` prints the format that `calendar set` accepts."""
    agent.will_respond("GET", "/v1/calendars", Reply(200, [HOLIDAYS]))
    agent.will_respond("GET", "/v1/calendars/holidays", Reply(200, HOLIDAYS))
    assert "2027-01-02  backup" in cli("calendar", "ls").stdout
    assert cli("calendar", "show", "holidays").stdout == "2026-12-25 Christmas\n2026-12-28..2027-01-02\n"


def test_calendar_rm_confirms_the_removal(cli: Any, agent: Any) -> None:
    agent.will_respond("DELETE", "/v1/calendars/holidays", Reply(200, HOLIDAYS))
    assert cli("calendar", "rm", "holidays").stdout == 'Removed calendar "holidays".\n'


@pytest.mark.parametrize("field", ["text", "name"])
def test_an_error_about_the_content_of_a_calendar_file_shows_the_file_name(
    cli: Any, agent: Any, tmp_path: Path, field: str
) -> None:
    """`calendar set` sends the file's content in the request field `text`. If the API rejects that field, the CLI shows
    the file name instead of `text`, which would mean nothing to the user."""
    file = tmp_path / "days.ics"
    file.write_text("x")
    agent.will_respond("PUT", "/v1/calendars/h", refused(400, "invalid_request", f"{field}: is wrong", "fix it", field))
    result = cli("calendar", "set", "h", str(file))
    named = file if field == "text" else field
    assert (result.exit_code, result.stderr) == (2, f"meshcron: {named}: is wrong; fix it\n")


@pytest.mark.parametrize("name", ["1er\u00a0mai", "Noël\u202f!", "می\u200cشود", "👩\u200d💻", "元\u3000日"], ids=ascii)
def test_calendar_show_prints_unicode_spaces_and_joiners_in_a_holiday_name_unchanged(
    cli: Any, agent: Any, name: str
) -> None:
    """Characters that control the terminal or reverse the text are still replaced."""
    days = [{"from": "2026-12-25", "to": "2026-12-25", "name": f"{name}\u202e\x1b"}]
    agent.will_respond("GET", "/v1/calendars/holidays", Reply(200, HOLIDAYS | {"days": days}))
    assert cli("calendar", "show", "holidays").stdout == f"2026-12-25 {name}\ufffd\ufffd\n"
