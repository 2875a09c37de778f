"""The command `show`. It needs the table of job fields, which the commands in jobs.py do not load."""

from __future__ import annotations

from contextlib import suppress

import click

from meshcron.cli.base.client import Client, Query, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.options import NAME, with_client, with_screen
from meshcron.cli.base.screen import Screen, pairs, terminal_width
from meshcron.cli.jobs.jobs import Job, get_job, is_monitor, where, zone
from meshcron.cli.status.standalone import note_text, notes_of
from meshcron.cli.status.state import paused_job, reason, state
from meshcron.domain.excerpts import excerpt_of
from meshcron.domain.field_types import Duration, Field, Time
from meshcron.domain.job_fields import ALL_FIELDS, FIELDS, MONITOR_KEYS, default_of, keys_of
from meshcron.domain.results import FAILURES
from meshcron.text.durations import go_format
from meshcron.text.times import NEVER

SHOWN_ELSEWHERE = frozenset(
    "id name description tags success_count error_count executor executor_config parent_job last_run error".split()
)
"""Keys of a job that `show` prints in a special form, or that repeat another key."""

TIMES = keys_of(Time) - {"paused_until"} | {"next", "last_success", "last_error", "created_at"}
"""Keys of a job whose value is a timestamp."""

TRUE_BY_DEFAULT = frozenset(field.key for field in FIELDS if default_of(field) is True)
"""Boolean keys that `show` also prints when they are false."""

RECORDS_MAX = 100
"""How many of a job's newest records are searched for its last failure."""


@click.command()
@NAME
@with_screen
@with_client
def show(client: Client, screen: Screen, name: str) -> None:
    """Show the details of a job."""
    job = get_job(client, name)
    screen.result(job, lambda: _print_job(client, screen, job))


def _print_job(client: Client, screen: Screen, job: Job) -> None:
    error = _last_error(client, job) if terminal_width() else ""
    runs = f"{job['success_count']} succeeded, {job['error_count']} failed"
    job["timezone"] = zone(job)
    paused = paused_job(screen, job)
    with_own_lines = {"disabled": False, "skip_reason": "", "waits_for": [], "wait_reason": "", "paused_until": None}
    job["status"] = state(screen, job if "health" in job and terminal_width() else job | with_own_lines)
    job["paused_until"] = paused.partition(" until ")[2] or (paused and "resumed manually")
    request = []
    if job.get("executor") == "http":
        request = [(key, value) for key, value in (job["executor_config"] or {}).items() if value and key not in job]
        job["shell"] = None
    elif is_monitor(job):
        job = {key: value for key, value in job.items() if key in MONITOR_KEYS or key not in ALL_FIELDS} | {"tags": {}}
    description = ("\n" if terminal_width() else " ").join(job.get("description", "").strip().splitlines())
    first = [("name", job["name"]), ("description", description), ("where", where(job))]
    rows = [*first, *request, *_details(screen, job), ("error", error), ("runs", runs)]
    screen.fields(rows, {"health", "description", "error", "pairing"})


def _last_error(client: Client, job: Job) -> str:
    """The error line in the output of a job's last run; "" unless that run failed and is still in the history."""
    last = job.get("last_run") or {}
    if last.get("status") not in FAILURES:
        return ""
    query: Query = {"_start": 0, "_end": RECORDS_MAX, "_order": "DESC", "output_size_limit": 0}
    with suppress(Failure):  # the job itself can be shown without its history
        for execution in client.get(url_path("jobs", job["name"], "executions"), query):
            is_on_failed_machine = execution["node_name"] in last["agents"] or not execution["node_name"]
            if execution["status"] == last["status"] and is_on_failed_machine and not execution.get("backfill"):
                record = client.get(url_path("executions", job["name"], execution["id"]), wait_for_leader=False)
                return excerpt_of(record.get("output", "")).error
    return ""


def _details(screen: Screen, job: Job) -> list[tuple[str, object]]:
    """Every key that has a value, in the order of the API: the keys that a user sets come first.

    A terminal gets no settings that have their default.
    """
    rows: list[tuple[str, object]] = []
    for key, value in job.items():
        if key in TRUE_BY_DEFAULT and value is False:
            rows.append((key, "no"))
        if key in SHOWN_ELSEWHERE or _is_empty(value):
            continue
        if terminal_width() and key in ALL_FIELDS and _is_default(ALL_FIELDS[key], value):
            continue
        if key in TIMES:
            rows.append((key, screen.when(value)))
        elif key == "health":
            rows.append((key, f"{value['status']}: {reason(screen, value)}"))
        elif key == "missed":
            machines = f" on {', '.join(value['agents'])}" if value["agents"] else ""
            rows.append((key, f"{screen.when(value['scheduled_at'])}{machines}"))
        elif key == "standalone_state":
            rows.append(("machines", ", ".join(value["machines"])))
            rows += [("note", note_text(screen, note)) for note in notes_of(job)[1:]]  # the status has the first
        elif isinstance(value, dict):
            rows.append((key, pairs(value)))
        elif isinstance(value, list):
            rows.append((key, ", ".join(str(item) for item in value)))
        else:
            rows.append((key, "yes" if value is True else value))
    return rows


def _is_default(field: Field, value: object) -> bool:
    default = default_of(field)
    if isinstance(field.type, Duration) and isinstance(default, int):
        default = go_format(default)
    elif isinstance(default, tuple):
        default = list(default)
    elif isinstance(value, dict) and field.members:
        default = {member_field.name: default_of(member_field) for member_field in field.members}
    return not field.required and value == default


def _is_empty(value: object) -> bool:
    """Whether a value is empty, zero or "never", or is an object with only such values."""
    if isinstance(value, dict):
        return all(map(_is_empty, value.values()))
    return value in ("", NEVER, "0s", None, False, 0) or value == []
