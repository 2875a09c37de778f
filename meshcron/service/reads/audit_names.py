"""Decides which records of the audit log are about a job, a machine or another object with a certain name."""

from __future__ import annotations

import re

from meshcron.domain.tag_words import machine_of
from meshcron.formats.audit import Note

_RUN_ON = re.compile(r"(?:as of \S+ )?on (.+?)(?: with .*)?")
"""The detail of a manual run on certain machines."""


class NameFilter:
    """Selects the notes about a name, and follows a job of that name back through its renames."""

    def __init__(self, name: str) -> None:
        self._name = name.casefold()
        self._earlier_names = set[str]()
        """The other names that the wanted jobs had at the time of the last note."""

    def take(self, note: Note) -> bool:
        """Returns whether a note is about the name. Call it for every note, newest first."""
        jobs = _jobs(note)
        is_match = not self._earlier_names.isdisjoint(jobs) or self._name in map(str.casefold, (note.name, *jobs))
        if note.action in {"job.create", "job.rename"}:
            self._earlier_names.discard(note.name)  # before that, the name belonged to another job
        if old_name := renamed_from(note):
            if is_match:
                self._earlier_names.add(old_name)
            return is_match or old_name.casefold() == self._name
        return is_match or self._name in map(str.casefold, _machines(note))


def renamed_from(note: Note) -> str:
    """The old name of the job if a note records a rename; otherwise ""."""
    return note.detail.removeprefix("from ") if note.action == "job.rename" else ""


def joined_machine(note: Note) -> str:
    """The new machine if a note records the use of an invitation; otherwise ""."""
    return note.detail.removeprefix("by ") if note.action == "invitation.use" else ""


def _jobs(note: Note) -> list[str]:
    """The jobs that a note is about. One result can pause several jobs."""
    if note.action == "job.pause":
        return [note.name, *note.detail.split("; also ")[1:]]
    return [note.name] if note.action.startswith("job.") else []


def _machines(note: Note) -> list[str]:
    """The machines that a note is about. `nas~3` is an earlier member with the name `nas`."""
    if note.action.startswith("member."):
        return [note.name.partition("~")[0]]
    if note.action == "job.run" and (found := _RUN_ON.fullmatch(note.detail)):
        return found[1].split(", ")
    return [machine_of(note.name) or joined_machine(note)]
