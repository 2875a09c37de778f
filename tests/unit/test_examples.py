"""Examples are safe to copy: a job file with a time of day has a time zone, and no token goes into ~/.netrc."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.cli.jobs.typed_schedule import needs_zone

ROOT = Path(__file__).parents[2]
FILES = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *filter(Path.is_file, (ROOT / "conf").rglob("*"))]

JOB_FILE = re.compile(r"^ *```(?:yaml|toml|json)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
SCHEDULE_KEY = re.compile(r"""\bschedule"? ?[:=] ("[^"]*"|'[^']*'|[^\n#]*)""")


def without_zone(text: str) -> Iterator[str]:
    """Yield the job files in a text that need a time zone and lack one."""
    for file in JOB_FILE.findall(text):
        timed = [one for one in SCHEDULE_KEY.findall(file) if needs_zone(one.strip("'\" "))]
        if len(timed) > len(re.findall(r"\btimezone\b|<<: ", file)):
            yield f"job file with {', '.join(timed)}"


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("```yaml\n- schedule: '@hourly'\n```", 0),
        ("```yaml\n- schedule: 0 3 * * *\n  timezone: UTC\n- schedule: '@daily'\n```", 1),
    ],
)
def test_the_documentation_check_detects_examples_without_a_time_zone(text: str, count: int) -> None:
    assert len(list(without_zone(text))) == count


def test_examples_with_a_time_of_day_have_a_time_zone() -> None:
    texts = {str(file.relative_to(ROOT)): file.read_text(encoding="utf-8") for file in FILES}
    assert [f"{name}: {example}" for name, text in texts.items() for example in without_zone(text)] == []


def test_no_page_or_message_writes_or_reads_the_users_netrc() -> None:
    """Its entries have no port, so other programs would send a token there to every service on that host."""
    sources = (file for pattern in ("*.py", "*.html") for file in (ROOT / "meshcron").rglob(pattern))
    files = [*FILES, *(ROOT / "scripts").iterdir(), *sources]
    use = re.compile(r"> ?\S*/\.netrc|(?:curl|call)(?: -\w+)* -[a-zA-Z]*n[a-zA-Z]*\b|--netrc(?!-file)")
    assert [f"{file.name}: {line}" for file in files for line in use.findall(file.read_text(encoding="utf-8"))] == []


def test_the_manual_warns_of_the_windows_shells_that_change_a_command() -> None:
    """meshcron cannot repair such a command, because it never sees the original."""
    rows = [line for line in (ROOT / "docs" / "remote-api.md").read_text().splitlines() if line.startswith("| ")]
    (powershell,), (git_bash,) = ([row for row in rows if shell in row] for shell in ("PowerShell 5", "Git Bash"))
    assert ("`apply`" in powershell, "single quotes" in powershell) == (True, False)
    assert "MSYS_NO_PATHCONV=1" in git_bash
