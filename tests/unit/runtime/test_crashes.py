"""Which exits of an agent are a crash loop."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import MINUTE_US
from meshcron.domain.model import Instant
from meshcron.domain.suspensions import Suspect
from meshcron.runtime.crashes import FILE, Crashes


def at(minute: int) -> Instant:
    return Instant(boot_us=minute * MINUTE_US, wall_us=minute * MINUTE_US)


@pytest.mark.parametrize(
    ("ending", "count", "minutes", "is_loop"),
    [
        ("crash", 5, 15, True),
        ("crash", 5, 11 * 60, True),
        ("crash", 4, 60, False),
        ("crash", 30, 1, False),
        ("crash", 30, 24 * 60, False),
        ("restart", 30, 15, False),
        ("power cut", 30, 15, False),
    ],
)
def test_only_frequent_unclean_exits_are_a_loop(
    tmp_path: Path, ending: str, count: int, minutes: int, *, is_loop: bool
) -> None:
    for start in range(count + 1):
        crashes = Crashes(tmp_path, f"boot {start if ending == 'power cut' else 0}")
        crashes.record_start(at(start * minutes))
        if ending == "restart":
            crashes.record_stop()
    assert bool(crashes.warning(at(count * minutes))) == is_loop
    assert crashes.warning(at(count * minutes + 12 * 60)).message == ""


def test_a_stored_series_continues_and_a_damaged_one_does_not(tmp_path: Path) -> None:
    stored = b'{"boot_id":"a","is_running":true,"count":6,"first_boot_us":0,"last_boot_us":60000000}'
    warnings = []
    for content in (stored, stored[:20]):
        (tmp_path / FILE).write_bytes(content)
        crashes = Crashes(tmp_path, "a")
        crashes.record_start(at(90))
        warnings.append(crashes.warning(at(100)).message)
    assert warnings == ["the agent has crashed or was killed 7 times, most recently on 1970-01-01 01:30 UTC", ""]


# The jobs on which the agent has stopped

BACKUP = Suspect(name="backup", uid=7, revision=9, fingerprint="c0ffee", cause="OverflowError: date value out of range")


def after_crashes(directory: Path, *suspects: Suspect) -> Crashes:
    """What the next start knows after build 1 has crashed on each of these jobs."""
    for suspect in suspects:
        crashes = Crashes(directory, "a")
        crashes.record_start(at(0))
        crashes.record_suspect(suspect, "1")
    return Crashes(directory, "a")


@pytest.mark.parametrize(
    ("second", "is_repeated"),
    [(BACKUP, True), (replace(BACKUP, cause="KeyError: 3"), False), (replace(BACKUP, revision=12), False)],
)
def test_only_an_equal_crash_counts_as_repeated(tmp_path, second, is_repeated):
    assert after_crashes(tmp_path, BACKUP, second).repeated_suspects("1") == (BACKUP,) * is_repeated


def test_another_build_and_a_clean_exit_give_the_job_a_new_chance(tmp_path):
    crashes = after_crashes(tmp_path, BACKUP, BACKUP)
    assert crashes.repeated_suspects("2") == ()
    crashes.record_stop()
    assert Crashes(tmp_path, "a").repeated_suspects("1") == ()


def test_an_error_that_follows_every_job_stops_only_five(tmp_path):
    suspects = [replace(BACKUP, uid=uid) for uid in range(8) for _ in range(2)]
    assert [suspect.uid for suspect in after_crashes(tmp_path, *suspects).repeated_suspects("1")] == [0, 1, 2, 3, 4]
