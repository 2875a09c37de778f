"""Detects a crash loop: an agent that fails or is killed again and again, and is restarted too soon to be missed.

It also remembers the jobs on which the agent has stopped, so that one which does so twice can be disabled.

Only exits within one boot of the kernel count. So neither a power cut nor a wrong clock matters, and the file needs no
fsync.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Instant
from meshcron.domain.pauses import time_words
from meshcron.domain.suspensions import Suspect
from meshcron.errors import Diagnostic
from meshcron.files import PRIVATE_FILE_MODE

FILE = "crashes.json"
"""The file in the data directory that contains the `Series`."""

LOOP_CRASHES = 5
LOOP_US = HOUR_US
"""A series is a loop if it has that many crashes, and spans this time. A user who tries a fail-over causes none."""

CALM_US = 12 * HOUR_US
"""A series ends after this time without a crash. That is under a day, so a short series causes no notification."""

SUSPECTS_MAX = 100
"""How many of the latest crashes keep their job."""

JOBS_PER_CAUSE_MAX = 5
"""How many jobs are stopped for the same error. One that follows every job is no fault of theirs."""


class Series(Struct):
    """The latest crashes. The time of a crash is that of the next start."""

    boot_id: str
    is_running: bool = False
    """True from a start until a clean exit."""
    count: int = 0
    first_boot_us: int = 0
    last_boot_us: int = 0
    suspects: tuple[Suspect, ...] = ()
    """The job of each crash that had one, since the last clean exit."""
    version: str = ""
    """The build that has recorded the suspects. Another one may not have their bug."""


class Crashes:
    """Counts the unclean exits of the agent on a data directory."""

    def __init__(self, data_dir: Path, boot_id: str) -> None:
        self._file = data_dir / FILE
        self._series = Series(boot_id)

    def _load(self) -> None:
        with suppress(OSError, msgspec.MsgspecError, UnicodeDecodeError):
            stored = msgspec.json.decode(self._file.read_bytes(), type=Series)
            if stored.boot_id == self._series.boot_id:
                self._series = stored

    def record_suspect(self, suspect: Suspect, version: str) -> None:
        """Record the job on which the build `version` is about to stop."""
        self._series.suspects = (*self._suspects(version), suspect)[-SUSPECTS_MAX:]
        self._series.version = version
        self._save()

    def repeated_suspects(self, version: str) -> tuple[Suspect, ...]:
        """Return the jobs that have stopped this build twice with the same error. This may precede `record_start`."""
        self._load()
        repeated: list[Suspect] = []
        for suspect, count in Counter(self._suspects(version)).items():
            if count > 1 and sum(other.cause == suspect.cause for other in repeated) < JOBS_PER_CAUSE_MAX:
                repeated.append(suspect)
        return tuple(repeated)

    def _suspects(self, version: str) -> tuple[Suspect, ...]:
        return self._series.suspects if self._series.version == version else ()

    def record_start(self, now: Instant) -> None:
        """Record a start, and a crash if the previous process has not called `record_stop`."""
        self._load()
        series = self._series
        if series.is_running:
            if self._is_calm(now):
                series.count, series.first_boot_us = 0, now.boot_us
            series.count += 1
            series.last_boot_us = now.boot_us
        series.is_running = True
        self._save()

    def record_stop(self) -> None:
        """Record that the agent exits on purpose."""
        self._series.is_running, self._series.suspects = False, ()
        self._save()

    def warning(self, now: Instant) -> Diagnostic:
        """Return a warning during a crash loop."""
        series = self._series
        if self._is_calm(now) or series.count < LOOP_CRASHES or series.last_boot_us - series.first_boot_us < LOOP_US:
            return Diagnostic()
        last = time_words(now.wall_us - (now.boot_us - series.last_boot_us))
        return Diagnostic(
            f"the agent has crashed or was killed {series.count} times, most recently on {last}",
            'find the cause with "journalctl -u meshcron", and check that the machine has enough memory',
        )

    def _is_calm(self, now: Instant) -> bool:
        return not self._series.count or now.boot_us - self._series.last_boot_us >= CALM_US

    def _save(self) -> None:
        with suppress(OSError):  # the disk has its own warning
            self._file.touch(PRIVATE_FILE_MODE)
            with self._file.open("r+b") as stream:  # in place, which needs no free space
                stream.write(msgspec.json.encode(self._series))
                stream.truncate()
