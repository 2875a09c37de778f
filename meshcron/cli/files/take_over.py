"""Moves crontab lines between cron and meshcron. Only the crontab decides who runs a line, so it is written last."""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr
from io import StringIO
from itertools import batched
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.base.inputs import sending
from meshcron.cli.base.screen import Screen, warn
from meshcron.cli.files.crontabs import (
    Crontab,
    is_read_by_cron,
    of_all_users,
    refused_if_ignored,
    wait_for_cron,
    without_packaged,
    write_back,
)
from meshcron.cli.files.importing import ask
from meshcron.cli.jobs.jobs import SWITCHED_AT_ONCE
from meshcron.crontab_files import is_user
from meshcron.text.cron import taken_lines
from meshcron.text.cron.crontab_schedules import Dialect

TAKEN = frozenset({"job", "same", "changed", "off", "differs"})
"""The kinds of lines that are commented out after a take-over, if they have a job."""

CRONIE_COMMENTS_MAX = 32_768
"""cronie stops reading a crontab after this many characters of comments (MAX_GARBAGE in its source)."""

_COMMENTS = re.compile(r"(?:^#.*\n)+", re.MULTILINE)


class Plan(Struct, frozen=True):
    """The response of `POST /v1/import` for a crontab."""

    crontab: Crontab
    lines: list[dict[str, Any]]
    header: list[str]

    def count(self, *kinds: str) -> int:
        return sum(line["kind"] in kinds for line in self.lines)

    @property
    def jobs(self) -> dict[int, str]:
        """The names of the jobs that run the lines after a take-over, by line number."""
        return {line["line"]: line["job"]["name"] for line in self.lines if line["job"] and line["kind"] in TAKEN}


def plans_of(
    client: Client, found: Sequence[Crontab], *, dry_run: bool, take_over: bool, run_as: Collection[str] = ()
) -> list[Plan]:
    """Import crontabs. No two lines get the same job. `run_as`: the users that will be added to that setting."""
    plans: list[Plan] = []
    for crontab in found:
        body = crontab.origin() | {"crontab": crontab.text.encode(errors="replace").decode(), "take_over": take_over}
        body |= {"standalone": crontab.standalone, "file": crontab.file, "run_as": sorted(run_as)}
        body["taken"] = [line["job"]["name"] for plan in plans for line in plan.lines if line["job"]]
        query = {"dry_run": "true"} if dry_run else None
        with _skipping(crontab, plans, is_alone=len(found) == 1), sending(crontab.place):
            response = client.call("POST", url_path("import"), body=body, query=query).value
            lines = [line for line in response["lines"] if line["line"] not in crontab.examples]
            plans.append(Plan(crontab, lines, response.get("header", [])))
    return plans


@contextmanager
def _skipping(crontab: Crontab, plans: list[Plan], *, is_alone: bool) -> Iterator[None]:
    """If one of several crontabs fails, add an empty plan with the reason. One user must not stop the others."""
    try:
        yield
    except Failure as failure:
        if is_alone or failure.exit_code not in {USAGE, JOB_FAILED}:
            raise
        plans.append(Plan(replace(crontab, refusal=str(failure).removeprefix(f"{crontab.place}: ")), [], []))


def machine_name(client: Client) -> str:
    """The name of the client's agent."""
    return str(client.get(url_path(""))["agent"]["name"])


def count_new_lines(client: Client) -> int:
    """How many lines --all-users --take-over would take from cron. Raises Failure."""
    with redirect_stderr(StringIO()):  # the import itself warns of the files that it skips
        found = map(refused_if_ignored, without_packaged(of_all_users(machine_name(client))))
    usable = [crontab for crontab in found if not crontab.refusal]
    plans = plans_of(client, usable, dry_run=True, take_over=True, run_as=owners_of(usable))
    return sum(plan.count("job", "same") for plan in plans)


def owners_of(found: Iterable[Crontab]) -> set[str]:
    """The users of this machine whose lines these crontabs have."""
    return set(filter(is_user, {crontab.user or line.user for crontab in found for line in crontab.lines()}))


def take_over_lines(client: Client, found: Sequence[Crontab]) -> list[Plan]:
    """Store and enable the jobs of crontabs, and comment their lines out. Raises Failure."""
    for crontab in found[:1]:
        wait_for_cron(crontab)
    done: list[Plan] = []
    for plan in plans_of(client, found, dry_run=False, take_over=True):
        with _skipping(plan.crontab, done, is_alone=len(found) == 1):
            if not plan.crontab.refusal:
                _comment_out(client, plan)
            done.append(plan)
    return done


def _comment_out(client: Client, plan: Plan) -> None:
    crontab, entries = plan.crontab, taken_lines.entries(plan.crontab.text)
    added = {line["line"] for line in plan.lines if line["kind"] == "job"}
    new = [name for number, name in plan.jobs.items() if number in added or not entries[number].is_taken]
    text = taken_lines.marked(crontab.text, plan.jobs, plan.header)
    if crontab.cron == "cronie" and max(map(len, _COMMENTS.findall(text)), default=0) > CRONIE_COMMENTS_MAX:
        raise Failure(f"{crontab.place}: cronie would refuse so many comments in a row. Split the crontab", USAGE)
    wait_for_cron(crontab)
    minute = time.time() // 60
    _switch(client, crontab, text, new, disabled=False)
    if time.time() // 60 != minute:  # a job that was due meanwhile has been paused
        plans_of(client, [replace(crontab, text=text)], dry_run=False, take_over=True)
    if new and not is_read_by_cron(crontab):
        warn(f"cron does not read {crontab.place}. If it is a copy, remove the lines from the real crontab, too")


def _switch(client: Client, crontab: Crontab, text: str, names: Sequence[str], *, disabled: bool) -> None:
    """Enable or disable jobs, and then write the crontab. After an error, change the jobs back."""
    try:
        _set_disabled(client, names, disabled=disabled)
        if text != crontab.text:
            write_back(crontab, text)
    except BaseException:
        try:
            _set_disabled(client, names, disabled=not disabled)
        except Failure:
            warn(f"the jobs of {crontab.place} may not match its lines. Repeat the command")
        raise


def _set_disabled(client: Client, names: Sequence[str], *, disabled: bool) -> None:
    for batch in batched(names, SWITCHED_AT_ONCE, strict=False):
        response = client.call("POST", url_path("toggle"), body={"jobs": list(batch), "disabled": disabled})
        for warning in response.value.get("warnings", ()):  # a machine that is cut off has not got the change yet
            warn(warning)


def restored(crontab: Crontab) -> str:
    """The text of a crontab without any trace of meshcron. A line that cron would not accept stays a comment."""
    dialect, entries = cast(Dialect, crontab.cron), taken_lines.entries(crontab.text)
    accepted = {number for number, entry in entries.items() if entry.is_unchanged or not is_read_by_cron(crontab)}
    named = {entry.text for entry in entries.values() if entry.name}
    edited = {at for at, entry in entries.items() if at not in accepted and (entry.name or entry.text not in named)}
    text = taken_lines.returned(crontab.text, edited, system=not crontab.user, dialect=dialect, is_user=is_user)
    text = taken_lines.without_names(text, accepted, taken_lines.leftovers(entries))
    for number, entry in taken_lines.entries(text).items():
        if entry.is_taken:
            warn(f"{crontab.place}: line {number} stays commented out, because it is invalid or a duplicate")
    return text


def restore_without_agent(found: Iterable[Crontab], screen: Screen) -> None:
    """Return the lines to cron. An agent starts no job while cron has its line. Raises Failure."""
    failed: list[Plan] = []
    for crontab in found:
        entries = taken_lines.entries(crontab.text).values()
        if any(entry.is_taken for entry in entries):
            with _skipping(crontab, failed, is_alone=False):
                wait_for_cron(crontab)
                write_back(crontab, restored(crontab))
                screen.note(f"cron runs the lines of {crontab.place} again.")
        if any(entry.is_taken and not entry.name for entry in entries):
            warn("their jobs run too when the agent is back, because an earlier version took them over. Disable them")
    if failed:
        raise Failure(". ".join(f"{plan.crontab.place}: {plan.crontab.refusal}" for plan in failed), JOB_FAILED)


def give_back_lines(client: Client, screen: Screen, plans: Sequence[Plan], *, dry_run: bool, yes: bool) -> None:
    """Show the lines that were taken over, then disable their jobs and return them to cron."""
    unplanned = [plan.crontab for plan in plans if not (plan.header or plan.lines) and plan.crontab.refusal]
    if not all(plan.header or plan.crontab in unplanned for plan in plans):
        raise Failure("an older agent cannot name the jobs of these lines. Upgrade and restart all agents first", USAGE)
    returning = [(plan.crontab, lines) for plan in plans if (lines := _returning(plan))]
    rows = [
        (crontab.place, line["line"], line["job"].get("name", "")) for crontab, lines in returning for line in lines
    ]
    value = [{"file": place, "line": number, "job": name} for place, number, name in rows]
    empty = "No line was taken over here. For other crontabs, use --user NAME, --system or --all-users"
    screen.listing(value, ("FILE", "LINE", "JOB"), [(place, number or "", name) for place, number, name in rows], empty)
    for crontab, lines in returning:
        for line in lines:
            if not line["job"]:
                warn(f"{crontab.place}:{line['line']}: no job matches this line. If one runs its command, disable it")
            elif line["kind"] == "differs" and not line["job"]["disabled"]:
                warn(f"{crontab.place}:{line['line']}: {line['remarks'][0]}. cron runs the line as it is")
    for crontab in unplanned:
        warn(f"cannot disable the jobs of {crontab.place}: {crontab.refusal}")
    if dry_run or not (rows or unplanned):
        return
    if not yes:
        ask("Restore these lines in the crontab, and disable their jobs?")
    restore_without_agent(unplanned, screen)
    for crontab, lines in returning:
        wait_for_cron(crontab)
        enabled = [line["job"]["name"] for line in lines if line["job"] and not line["job"]["disabled"]]
        _switch(client, crontab, restored(crontab), enabled, disabled=True)
    copies = [crontab.place for crontab, _ in returning if not is_read_by_cron(crontab)]
    for place in copies:
        warn(f"cron does not read {place}. If it is a copy, restore the lines in the real crontab, too")
    outcome = "restored in the file, and disabled in meshcron" if copies else "cron runs them again"
    deleted = sum(not number for _, number, _ in rows)
    screen.note(f"{len(rows) - deleted} given back: {outcome}" + f". {deleted} more disabled" * bool(deleted))


def _returning(plan: Plan) -> list[dict[str, Any]]:
    """The taken lines, and the other lines whose jobs are enabled."""
    entries = taken_lines.entries(plan.crontab.text)
    entries = {at: entries[at] for at in entries.keys() - taken_lines.leftovers(entries)}
    lines = [{**line, "job": {}} if line["kind"] == "job" else line for line in plan.lines]
    return [
        line
        for line in lines
        if (line["line"] in entries and entries[line["line"]].is_taken) or (line["job"] and not line["job"]["disabled"])
    ]
