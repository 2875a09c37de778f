"""Returns a taken line to cron if its job does not run it because of the crontab. Nothing here changes a job."""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import structlog

from meshcron.crontab_files import is_user, replace_crontab, spool, system_files, user_files
from meshcron.domain.crontab_link import DELETED, described, take_over_command
from meshcron.domain.model import Link
from meshcron.errors import Diagnostic
from meshcron.runtime.crontabs.calls import Claim
from meshcron.runtime.processes.host.crontabs import CrontabReader, Saved, own_user, run_crontab
from meshcron.text.cron.taken_lines import returned

SECONDS = (56.5, 59.0)
"""When in each minute the crontabs are read. cron reads them just after the full minute, and our commands wait."""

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
        self._deleted: dict[str, Link] = {}
        self._unconverted: list[Place] = []
        self.warnings: dict[str, Diagnostic] = {}
        """For each crontab, a line that neither cron nor meshcron runs. The key names the crontab and the job."""
        self.advice: list[Diagnostic] = []
        """What `meshcron status` shows besides."""

    async def run(self, on_warning_changed: Callable[[], None]) -> None:
        """Runs until cancelled."""
        while True:
            await asyncio.sleep(min((second - time.time() - 0.1) % 60 for second in SECONDS) + 0.1)
            before = self.warnings
            await self.check()
            if self.warnings != before:
                on_warning_changed()

    async def check(self) -> None:
        found = await asyncio.to_thread(self._read_all)
        claims, are_all = await self._claims(found != self._settled or bool(self.warnings or self._deleted))
        await asyncio.to_thread(self._follow, found, claims, are_all=are_all or not found)

    def _follow(self, found: dict[Place, Saved], claims: Sequence[Claim], *, are_all: bool) -> None:
        by_place: dict[Place, list[Claim]] = {place: [] for place in found}
        for claim in claims:
            by_place.get((claim.link.user, claim.link.file), []).append(claim)
        warnings = dict(warning for place in found for warning in _return_lines(place, found[place], by_place[place]))
        if are_all:
            self._settled, self.warnings = found, warnings
            self._unconverted = [place for place in found if not (by_place[place] or found[place].by_name)]
        running = (claim.link for claim in claims if not (claim.obstacle or claim.is_paused))
        self._deleted = {link.names[-1]: link for link in running if self._reader.why_stopped(link) == DELETED}
        self.advice = [*map(_deleted, self._deleted.values()), *map(_unconverted, self._unconverted)]

    def _read_all(self) -> dict[Place, Saved]:
        """The crontabs with taken lines."""
        places: list[Place] = []
        with suppress(OSError, KeyError):
            places += [("", str(file)) for file in system_files()]
            places += [(user, "") for user in ([own_user()] if os.geteuid() else (file.name for file in user_files()))]
        found = {place: saved for place in places if (saved := self._reader.read(*place))}
        return {
            place: saved for place, saved in found.items() if any(entry.is_taken for entry in saved.entries.values())
        }


def _return_lines(place: Place, saved: Saved, claims: Sequence[Claim]) -> Iterator[tuple[str, Diagnostic]]:
    """Yields a warning if a line that no job runs stays commented out."""
    user, file = place
    idle = dict(_idle_lines(saved, claims))
    due = {number: jobs[0] for number, jobs in idle.items() if jobs and not any(claim.obstacle for claim in jobs)}
    old = new = saved.data.decode(errors="surrogateescape")
    why = "cron would not accept it"
    if due:
        new = returned(old, due, system=not user, dialect=due[min(due)].link.dialect, is_user=is_user)
    try:
        if new != old:
            _replace(place, saved.data, new.encode(errors="surrogateescape"))
            log.info("returned lines to cron", crontab=user or file)
    except (OSError, subprocess.SubprocessError) as error:
        new, why = old, f"the crontab cannot be written: {error}"
    old_lines, new_lines = old.split("\n"), new.split("\n")
    stuck = next((number for number in idle if old_lines[number - 1] == new_lines[number - 1]), 0)
    if not stuck:
        return
    if stuck not in due:
        why = next((f"its job {claim.obstacle}" for claim in idle[stuck] if claim.obstacle), "no job follows it")
    name = saved.entries[stuck].name
    line = f"{f'the line of {name}' if name else 'a line without its name'} in {described(*place)}"
    remedy = f"correct or delete the line, or apply it: {take_over_command(user, file)}"
    subject = f"{user or file} {name if idle[stuck] else ''}"  # a user can invent any number of other names
    yield subject, Diagnostic(f"{line} stays commented out and has no effect, because {why}", remedy)


def _deleted(link: Link) -> Diagnostic:
    message = (
        f"the line of {link.names[-1]} is no longer in {described(link.user, link.file)}, so its next run is skipped"
    )
    return Diagnostic(message, f"restore the line, or apply the edit: {take_over_command(link.user, link.file)}")


def _idle_lines(saved: Saved, claims: Sequence[Claim]) -> Iterator[tuple[int, list[Claim]]]:
    """The taken lines that do not run because of an edit of the crontab, each with the jobs that it may belong to."""
    by_name = {name: claim for claim in claims for name in claim.link.names}
    lost = [claim for claim in by_name.values() if saved.by_name.keys().isdisjoint(claim.link.names)]
    for number, entry in saved.entries.items():
        if entry.is_taken and entry.name:
            claim = by_name.get(entry.name)
            if not entry.matches(claim.link if claim else None) or (claim and claim.is_paused):
                yield number, [claim] if claim else []
        elif entry.is_taken and lost and (digest := entry.digest) not in saved.active:  # it has lost its name
            jobs = [claim for claim in lost if digest not in claim.link.others]
            undecided = [claim for claim in jobs if not (claim.obstacle and claim.is_paused)]
            if jobs := [claim for claim in jobs if claim.link.line == digest] or undecided or jobs:
                yield number, jobs


def _unconverted(place: Place) -> Diagnostic:
    message = f"meshcron does not notice edits of {described(*place)}, because an earlier version took it over"
    return Diagnostic(message, take_over_command(*place))


def _replace(place: Place, old: bytes, new: bytes) -> None:
    user, file = place
    if not user or not os.geteuid():
        replace_crontab(spool() / user if user else Path(file), old, new)
    elif run_crontab("-l").stdout == old:
        run_crontab("-", new).check_returncode()
