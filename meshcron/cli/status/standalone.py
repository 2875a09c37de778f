"""What commands print about standalone jobs: the notes about their machines, and the view of this machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from meshcron.cli.base import times
from meshcron.cli.base.client import TRANSIENT_CODES, Client, url_path
from meshcron.cli.base.failures import ApiFailure, Failure
from meshcron.cli.base.screen import Screen, reason_text
from meshcron.cli.base.tables import EMPTY, Layout

Json = Mapping[str, Any]

HIDES_RESULT = frozenset({"no_report", "waiting", "paused"})
"""The kinds of notes with which the job's last result does not describe a machine."""

LOCAL_COMMANDS = '"meshcron status" lists the standalone jobs of this machine, and "meshcron pause --local" pauses them'

TITLES = ("STANDALONE JOB", "SCHEDULE", "STATE", "LAST RUN", "NEXT", "UNREPORTED", "NOTE")


def notes_of(job: Json) -> Sequence[Json]:
    """The notes about the machines of a job, the most important first."""
    notes: Sequence[Json] = job.get("standalone_state", {}).get("notes", ())
    return notes


def hides_result(job: Json) -> bool:
    """Whether the last result of a job may be outdated."""
    return any(note["kind"] in HIDES_RESULT for note in notes_of(job))


def note_text(screen: Screen, note: Json) -> str:
    """`no report from laptop since Jan 31 02:00:00`."""
    instants = ((word, times.read(note.get(word))) for word in ("since", "until"))
    shown = (f" {word} {times.short(at_us, screen.now_us, utc=screen.utc)}" for word, at_us in instants if at_us)
    return str(note["text"]) + "".join(shown)


def first_note(screen: Screen, job: Json) -> str:
    """The most important note of a job, and the number of the others; "" without notes."""
    if not (notes := notes_of(job)):
        return ""
    return note_text(screen, notes[0]) + (f" (+{len(notes) - 1} more)" if len(notes) > 1 else "")


def warn_of_notes(screen: Screen, job: Json) -> None:
    """Say on stderr that the runs of some machines are missing from what a command shows."""
    for note in notes_of(job):
        if note["kind"] == "no_report":
            screen.warning(f"{note_text(screen, note)}; its later runs appear when it reports")


def optional_list(client: Client, *path: str) -> list[Json]:
    """A list that only adds details. It is empty with a weaker token, or without a leader."""
    try:
        found: list[Json] = client.get(url_path(*path), wait_for_leader=False)
    except Failure:
        return []
    return found


@contextmanager
def pointing_to_local(client: Client) -> Iterator[None]:
    """If the block fails for lack of a leader, name the commands that still work for this machine's jobs."""
    try:
        yield
    except ApiFailure as error:
        if error.code not in TRANSIENT_CODES or not optional_list(client, "local", "jobs"):
            raise
        raise Failure(f"{error}. {LOCAL_COMMANDS}", error.exit_code) from None


def print_local(screen: Screen, jobs: Sequence[Json]) -> None:
    """Print the standalone jobs of this machine."""
    screen.table(TITLES, [_row(screen, job) for job in jobs], Layout(optional=("SCHEDULE",), detail="NOTE"))


def _row(screen: Screen, job: Json) -> tuple[object, ...]:
    last = job["last_run"] or {}
    reason = last.get("reason", "")
    skipped = job["next_skip_reason"] and f"next run is skipped: {reason_text(job['next_skip_reason'])}"
    state = "disabled" if job["disabled"] else "paused here" if job["paused"] else ""
    return (
        job["name"],
        job["schedule"],
        ", ".join(filter(None, (state, "running" if job["running"] else last.get("status")))),
        screen.time_cell(last["scheduled_at"]) if last else EMPTY,
        screen.time_cell(job["next"]),
        job["unreported"],
        "; ".join(filter(None, (reason_text(reason) * (reason != job["next_skip_reason"]), skipped))),
    )
