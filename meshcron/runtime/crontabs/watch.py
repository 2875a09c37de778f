"""Returns a taken line to cron if its job does not run it because of the crontab. Nothing here changes a job."""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import structlog

from meshcron.crontab_files import is_user, replace_crontab, spool, system_files, user_files
from meshcron.domain.crontab_link import take_over_command
from meshcron.errors import Diagnostic
from meshcron.runtime.crontabs.calls import Claim
from meshcron.runtime.crontabs.reader import CrontabReader, Saved, own_user, run_crontab
from meshcron.text.cron.taken_lines import returned

SECONDS = (50.0, 59.0)
"""When in each minute the crontabs are read. cron reads them just after the full minute."""

Place = tuple[str, str]
"""The user of a crontab, or else the file of a system crontab."""

log = structlog.get_logger("meshcron")


class CrontabWatch:
    """`claims(ask)` returns the linked jobs of this machine, and whether they are all. Without `ask`, it is free."""

    def __init__(self, claims: Callable[[bool], Awaitable[tuple[Sequence[Claim], bool]]]) -> None:
        self._claims = claims
        self._reader = CrontabReader()
        self._settled: dict[Place, Saved] = {}
        """The crontabs as they were when they were last compared with all jobs."""
        self.warning = Diagnostic()
        """Names an edited line that neither cron nor meshcron runs."""

    async def run(self, on_warning_changed: Callable[[], None]) -> None:
        """Runs until cancelled."""
        while True:
            await asyncio.sleep(min((second - time.time() - 0.1) % 60 for second in SECONDS) + 0.1)
            before = self.warning
            await self.check()
            if self.warning != before:
                on_warning_changed()

    async def check(self) -> None:
        found = await asyncio.to_thread(self._read_all)
        claims, are_all = await self._claims(found != self._settled or bool(self.warning)) if found else ((), True)
        warnings = await asyncio.to_thread(lambda: [self._return_lines(*item, claims) for item in found.items()])
        if are_all:
            self._settled, self.warning = found, next(filter(None, warnings), Diagnostic())

    def _read_all(self) -> dict[Place, Saved]:
        """The crontabs with named lines."""
        places: list[Place] = []
        with suppress(OSError, KeyError):
            places += [("", str(file)) for file in system_files()]
            places += [(user, "") for user in ([own_user()] if os.geteuid() else (file.name for file in user_files()))]
        return {place: saved for place in places if (saved := self._reader.read(*place)) and saved.by_name}

    def _return_lines(self, place: Place, saved: Saved, claims: Iterable[Claim]) -> Diagnostic:
        """Returns a warning if a line stays commented out, although it was edited."""
        user, file = place
        own = {
            name: claim for claim in claims if (claim.link.user, claim.link.file) == place for name in claim.link.names
        }
        taken = {at: entry for at, entry in saved.entries.items() if entry.is_taken and entry.name}
        edited = {at for at, entry in taken.items() if not entry.is_unchanged}
        due = {
            at: claim
            for at, entry in taken.items()
            if (claim := own.get(entry.name)) and claim.may_return and (claim.is_paused or at in edited)
        }
        old = new = saved.data.decode(errors="surrogateescape")
        why = "cron would not accept it"
        for claim in list(due.values())[:1]:
            new = returned(old, due, system=not user, dialect=claim.link.dialect, is_user=is_user)
        try:
            if new != old:
                _replace(place, saved.data, new.encode(errors="surrogateescape"))
                log.info("returned edited lines to cron", crontab=user or file)
        except (OSError, subprocess.SubprocessError) as error:
            new, why = old, f"the crontab cannot be written: {error}"
        old_lines, new_lines = old.split("\n"), new.split("\n")
        if not (stuck := [at for at in sorted(edited | due.keys()) if old_lines[at - 1] == new_lines[at - 1]]):
            return Diagnostic()
        if stuck[0] not in due:
            why = "its job is disabled, paused, moved or deleted, or no longer follows the crontab"
        where = f"the edited line of {taken[stuck[0]].name} in {file or f'the crontab of {user}'}"
        remedy = f"correct or delete the line, or apply it: {take_over_command(user, file)}"
        return Diagnostic(f"{where} stays commented out and has no effect, because {why}", remedy)


def _replace(place: Place, old: bytes, new: bytes) -> None:
    user, file = place
    if not user or not os.geteuid():
        replace_crontab(spool() / user if user else Path(file), old, new)
    elif run_crontab("-l").stdout == old:
        run_crontab("-", new).check_returncode()
