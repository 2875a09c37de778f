"""The configuration that the running agent uses, as the agent reports it in `agent.json` (runtime/reload.py)."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from meshcron.config import KEYS, Setting
from meshcron.files import AGENT_FILE

RELOAD_SECONDS = 10.0
"""How long to wait for a reload. An idle agent needs milliseconds."""

POLL_SECONDS = 0.02


class Running(NamedTuple):
    """A running agent and its configuration."""

    directory: Path
    pid: int
    file: Path
    """Its main configuration file."""
    settings: dict[str, Setting]
    """The keys that are not at their default."""
    reloads: int
    error: str
    """Why its last reload failed; "" = it did not."""
    share: Mapping[str, str] = MappingProxyType({})
    """The `url` of the listener `share_http` and the `sha256` of its certificate; empty = it is closed."""

    @property
    def overrides(self) -> dict[str, Setting]:
        """The keys that its flags and variables set. No file can change them."""
        return {
            name: setting
            for name, setting in self.settings.items()
            if setting.place in (KEYS[name].flag, KEYS[name].variable)
        }


class Unknown(NamedTuple):
    """An agent may be running, but its configuration is not known."""

    why: str


def find(directory: Path) -> Running | Unknown | None:
    """The agent of a data directory; None = no agent is running there."""
    file = directory / AGENT_FILE
    try:
        record = json.loads(file.read_bytes())
        if not _uses(int(record["pid"]), directory):
            return None
        report = record["config"]
        settings = {name: Setting(*fields) for name, fields in report["settings"].items() if name in KEYS}
        outcome = report["reloads"], report["error"], report.get("share", {})
        return Running(directory, record["pid"], Path(report["file"]), settings, *outcome)
    except FileNotFoundError, NotADirectoryError, ProcessLookupError:
        return None
    except OSError as error:
        return Unknown(f"{error.filename}: {error.strerror}")
    except ValueError, KeyError, TypeError, AttributeError:
        return Unknown(f"{file} is damaged")


def _uses(pid: int, directory: Path) -> bool:
    """Whether a process has a file of the data directory open. After a crash, the pid may be another program's."""
    wanted = directory.resolve()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if descriptor.readlink().parent == wanted:
                return True
    return False


def reload(agent: Running) -> Running | Unknown | None:
    """Make the agent reload its configuration, and return what it reports afterwards."""
    before = find(agent.directory)
    if not isinstance(before, Running):
        return before
    try:
        os.kill(before.pid, signal.SIGHUP)
    except OSError as error:
        return Unknown(f"cannot signal the agent: {error.strerror}")
    deadline = time.monotonic() + RELOAD_SECONDS
    while (after := find(agent.directory)) == before:
        if time.monotonic() > deadline:
            return Unknown(f"the agent did not confirm the reload within {RELOAD_SECONDS:g} s")
        time.sleep(POLL_SECONDS)
    return after
