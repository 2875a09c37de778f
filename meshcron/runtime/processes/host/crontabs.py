"""Reads the crontabs of this machine, and tells whether the job of a line may start."""

from __future__ import annotations

import os
import pwd
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from meshcron.crontab_files import is_system_file, spool
from meshcron.domain.crontab_link import DELETED, EDITED, RETURNED
from meshcron.domain.model import Link
from meshcron.text.cron.taken_lines import Entry, entries

BYTES_MAX, LINES_MAX = 2 * 1024 * 1024, 10_010
"""Twice what an import accepts. A larger file counts as empty, which pauses its jobs."""

SAVING_SECONDS = 1.0
"""For this long, an empty or missing file may be one that an editor is saving."""

PROGRAM_SECONDS = 5.0


class Saved(NamedTuple):
    """The content of a crontab."""

    data: bytes
    entries: dict[int, Entry]
    by_name: dict[str, Entry]
    active: frozenset[str]
    """The digests of the lines that cron has."""


class CrontabReader:
    """Parses a crontab again only if it has changed. Any thread may call it."""

    def __init__(self) -> None:
        self._known: dict[Path, tuple[object, Saved | None]] = {}

    def read(self, user: str, file: str) -> Saved | None:
        """The crontab of `user`, or without one the system's `file`; None = it cannot be read now."""
        if not (user or is_system_file(file)):
            return None
        path = spool() / user if user else Path(file)
        version, saved = self._known.get(path, (None, None))
        try:
            about = path.stat() if os.access(path, os.R_OK) else path.parent.stat()
            if version != (current := (about.st_ino, about.st_ctime_ns, about.st_size)):
                data = _content(path, user)
                if data == b"" and 0 <= time.time() - about.st_ctime < SAVING_SECONDS:
                    return saved
                saved = None if data is None else _parsed(data)
                self._known[path] = current, saved
        except OSError, KeyError, subprocess.SubprocessError:
            return None
        return saved

    def why_stopped(self, link: Link) -> str:
        """Why the job of a line must not start, as a value of `paused_by`; "" = it may. In doubt, it may."""
        if (saved := self.read(link.user, link.file)) is None:
            return ""
        entry = next((saved.by_name[name] for name in link.names if name in saved.by_name), None)
        if entry and entry.is_taken and entry.matches(link):
            return ""
        if (entry and not entry.is_taken) or (not entry and link.line in saved.active):
            return RETURNED
        return "" if not link.is_required else EDITED if entry else DELETED


def own_user() -> str:
    """The user of this agent. Raises KeyError if it has no name."""
    return pwd.getpwuid(os.geteuid()).pw_name


def run_crontab(argument: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """Run the program crontab, through which an agent without root reaches its user's crontab."""
    env = {"PATH": "/usr/bin:/bin", "LC_ALL": "C"}
    arguments = ["crontab", argument]
    return subprocess.run(arguments, input=given, env=env, capture_output=True, timeout=PROGRAM_SECONDS, check=False)


def _content(path: Path, user: str) -> bytes | None:
    """None = this agent is not allowed to read it."""
    try:
        with path.open("rb") as stream:
            return stream.read(BYTES_MAX + 1)
    except FileNotFoundError:
        return b""
    except PermissionError:
        if user != own_user():
            return None
        done = run_crontab("-l")
        return done.stdout if not done.returncode or b"no crontab" in done.stderr else None


def _parsed(data: bytes) -> Saved:
    is_too_large = len(data) > BYTES_MAX or data.count(b"\n") > LINES_MAX
    found = {} if is_too_large else entries(data.decode(errors="surrogateescape"))
    by_name = {entry.name: entry for entry in found.values() if entry.name}
    return Saved(data, found, by_name, frozenset(entry.digest for entry in found.values() if not entry.is_taken))
