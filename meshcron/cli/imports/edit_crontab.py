"""The command crontab."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

import click
from msgspec.structs import replace

from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import NOT_FOUND, USAGE, Failure
from meshcron.cli.base.options import with_optional_client, with_screen
from meshcron.cli.base.screen import Screen, warn
from meshcron.cli.files.apply import edit_again
from meshcron.cli.files.crontabs import Crontab, on_this_machine, wait_for_cron, write_back
from meshcron.cli.files.take_over import machine_name, plans_of, take_over_lines
from meshcron.text.cron import taken_lines
from meshcron.text.cron.crontab import BYTE_ORDER_MARK, read
from meshcron.text.cron.crontab_schedules import Dialect
from meshcron.text.secret_variables import hidden

OUTCOMES = {"job": "Added", "same": "Enabled", "changed": "Changed", "gone": "Disabled"}


@click.command()
@click.argument("file", required=False, metavar="[FILE]")
@click.option("-e", "is_edit", is_flag=True, help="Edit the crontab in your editor.")
@click.option("-l", "is_list", is_flag=True, help="Print the crontab.")
@click.option("-u", "user", metavar="USER", help="Owner of the crontab (default: the current user).")
@with_screen
@with_optional_client
def crontab(
    connect: Callable[[], Client], screen: Screen, /, file: str | None, is_edit: bool, is_list: bool, user: str | None
) -> None:
    """List, edit or replace your crontab, and let meshcron run it.

    FILE replaces the crontab; - is standard input, and /dev/null empties it. New lines become jobs, edited lines change
    theirs, and the jobs of deleted lines are disabled. The comment above a line names its job.
    """
    if is_edit + is_list + bool(file) != 1:
        raise Failure("use one of -e, -l and FILE", USAGE)
    [saved] = on_this_machine(None, user, system=False, agent="", zone="")
    if is_list:
        if not saved.text:
            raise Failure(f"no crontab for {saved.user}", NOT_FOUND)
        data = taken_lines.shown(saved.text).encode(errors="surrogateescape")
        screen.result(
            {"user": saved.user, "crontab": data.decode(errors="replace")}, lambda: click.echo(data, nl=False)
        )
        try:
            _warn_of_differences(connect(), saved)
        except Failure as failure:
            warn(f"cannot compare the crontab with its jobs: {failure}")
        return
    client = connect()
    saved = replace(saved, agent=machine_name(client), standalone=True)
    if any(entry.is_taken and not entry.name for entry in taken_lines.entries(saved.text).values()):
        [plan] = take_over_lines(client, [saved])  # only a name lets a job follow the edit of its line
        saved = replace(saved, text=taken_lines.marked(saved.text, plan.jobs, plan.header))
    _warn_of_differences(client, saved)
    if file:
        [given] = on_this_machine(file, saved.user, system=False, agent="", zone=saved.timezone)
        _take_over(client, screen, _install(saved, given.text))
    else:
        _take_over(client, screen, _edit(saved))


def _warn_of_differences(client: Client, saved: Crontab) -> None:
    """Say where the text is not what runs. This also shows that the caller may import the crontab."""
    here = replace(saved, agent=saved.agent or machine_name(client))
    [plan] = plans_of(client, [here], dry_run=True, take_over=False)
    for line in plan.lines:
        if line["kind"] == "differs":
            warn(line["remarks"][0])


def _edit(saved: Crontab) -> Crontab:
    text = taken_lines.shown(saved.text).encode(errors="surrogateescape")
    while True:
        text = click.edit(text, extension=".crontab", require_save=False) or b""
        try:
            return _install(saved, text.decode(errors="surrogateescape"))
        except Failure as failure:
            edit_again(failure, "the crontab", text, ".crontab")


def _install(saved: Crontab, text: str) -> Crontab:
    """Check and save a new text. Until the take-over, it is as if the program crontab had saved it. Raises Failure."""
    text = text.removeprefix(BYTE_ORDER_MARK).replace("\r\n", "\n")
    text += "\n" * (text[-1:] not in {"", "\n"})
    lines, accepted = text.split("\n"), set(saved.text.split("\n"))
    parsed = read(text, system=False, dialect=cast(Dialect, saved.cron), root=saved.user == "root")
    if wrong := [line for line in parsed if line.kind == "error" and lines[line.number - 1] not in accepted]:
        raise Failure("; ".join(f"line {line.number}: {line.why}" for line in wrong), USAGE)
    if (new := taken_lines.carried(saved.text, text)) != saved.text:
        wait_for_cron(saved, steps=2)  # the take-over follows, before the agent returns an edited line
        write_back(saved, new, is_typed=True)
    return replace(saved, text=new)


def _take_over(client: Client, screen: Screen, installed: Crontab) -> None:
    try:
        [plan] = take_over_lines(client, [installed])
    except Failure as failure:
        text = f"{failure}. The crontab is saved, and cron runs the lines that you changed. Repeat the command later"
        raise Failure(text, failure.exit_code) from None
    screen.result({"user": installed.user, "lines": plan.lines})
    entries = taken_lines.entries(installed.text)
    for line in plan.lines:
        if line["kind"] in OUTCOMES:
            words = line["words"] and f": {line['words']}"
            screen.line(f'{OUTCOMES[line["kind"]]} job "{line["job"]["name"]}"{words}.')
        if line["kind"] in {"job", "left", "error"}:
            subject = line["job"].get("name") or ((entry := entries.get(line["line"])) and hidden(entry.text)[:40])
            for remark in line["remarks"]:
                warn(f"{subject}: {remark}" if subject else remark)
    if plan.count("error"):
        raise Failure("the crontab is saved, but meshcron cannot run all of its lines", USAGE)
