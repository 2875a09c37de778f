"""Fails a test if one of its real agents logs an internal error or a rollback. `conftest.py` loads this plugin.

An agent contains an error that concerns one job, so the test might otherwise pass. A test that causes such an error on
purpose has the marker `expects_internal_error`. A unit test gets an agent's behavior with the fixture `contained`.

No crash, restore, recovery or moved directory may be reported as a rollback of the only voter. A test that causes
a real one has the marker `expects_rollback`.
"""

from __future__ import annotations

from collections.abc import Collection, Generator
from pathlib import Path

import pytest

INTERNAL_ERROR = "internal error in meshcron"
"""How the log line begins. It is not imported, because this module is also used with the code of the last release."""

UNEXPECTED = {INTERNAL_ERROR: "expects_internal_error", "the only voter, was rolled back": "expects_rollback"}
"""The texts that fail a test, each with the marker that allows it."""

EXCERPT_CHARS = 6000
"""How much of the log a failure shows. That is enough for a traceback."""

_checked_bytes: dict[Path, int] = {}
"""How much of each watched log has been checked. The agents of a module's fixture outlive a test."""


def watch(log: Path) -> Path:
    """Check from now on what is appended to an agent's log. Returns the path."""
    _checked_bytes.setdefault(log, log.stat().st_size if log.exists() else 0)
    return log


def new_errors(texts: Collection[str]) -> list[str]:
    """Return the first line with each of `texts` that each watched log has gained since the last call."""
    errors = []
    for log, offset in list(_checked_bytes.items()):
        try:
            with log.open("rb") as file:
                file.seek(offset)
                appended = file.read()
        except OSError:
            if not log.parent.exists():  # its test has ended
                del _checked_bytes[log]
            continue
        _checked_bytes[log] = offset + len(appended)
        text = appended.decode(errors="replace")
        for position in (text.find(unexpected) for unexpected in texts if unexpected in text):
            line_start = text.rfind("\n", 0, position) + 1
            errors.append(f"{log}:\n{text[line_start : position + EXCERPT_CHARS]}")
    return errors


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Check the logs right after the test, before its fixtures delete them."""
    try:
        yield
    finally:
        unexpected = [text for text, marker in UNEXPECTED.items() if not item.get_closest_marker(marker)]
        errors = "\n".join(new_errors(unexpected))
        item.add_report_section("call", "internal errors", errors)
    if errors:
        pytest.fail(f"an agent logged an unexpected error in {errors}", pytrace=False)


@pytest.fixture
def contained(monkeypatch: pytest.MonkeyPatch) -> None:
    """Contain errors in the test's own process, as an agent does that has not logged any yet."""
    monkeypatch.setattr("meshcron.containment.is_enabled", True)
    monkeypatch.setattr("meshcron.containment._logged_errors", set())
