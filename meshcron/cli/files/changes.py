"""The command `changes`: lists the changes of jobs, and reverts them."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from typing import Any

import click

from meshcron.cli.base.client import ApiResponse, Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, USAGE, ApiFailure, Failure
from meshcron.cli.base.options import filled, job_names, with_client, with_screen
from meshcron.cli.base.screen import Screen, listed
from meshcron.cli.files.apply import show, show_fields, summary
from meshcron.cli.jobs.jobs import get_job


@click.command()
@click.argument("given", metavar="[NAME | --revert ID...]", nargs=-1, callback=filled, shell_complete=job_names)
@click.option("-n", "count", type=click.IntRange(1, 999), default=20, metavar="N", help="List N changes (default: 20).")
@click.option("--revert", is_flag=True, help="Restore the definitions from before these changes.")
@click.option("--dry-run", is_flag=True, help="Only show what --revert would change.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_screen
@with_client
def changes(
    client: Client, screen: Screen, given: tuple[str, ...], count: int, revert: bool, dry_run: bool, yes: bool
) -> None:
    """List or revert edits and deletions of jobs.

    A revert also undoes the later edits of the job, so it shows the difference from today, and asks. Only admins can
    see old values and revert.
    """
    if revert and not (given and all(argument.isascii() and argument.isdigit() for argument in given)):
        raise click.UsageError('--revert takes only the IDs of changes, without a name; "meshcron changes" lists them')
    if not revert and (len(given) > 1 or dry_run or yes):
        raise click.UsageError("specify at most one job, or --revert with the IDs of changes")
    if revert:
        _revert(client, screen, given, dry_run=dry_run, yes=yes)
        return
    found = client.get(url_path("changes"), {"name": given, "count": count + 1})
    if given and not found:
        get_job(client, given[0])
    screen.result(found[:count], lambda: _list(screen, found[:count]))
    if not found or len(found) > count:
        screen.hint("There are older changes. Use -n to list more." if found else "The audit log has no such changes.")


def _list(screen: Screen, found: Sequence[dict[str, Any]]) -> None:
    for change in found:
        detail = f" ({change['detail']})" if change["detail"] else ""
        screen.line(
            f"{change['id']}  {screen.when(change['at'])}  {change['who']} {change['action']}d {change['name']}{detail}"
        )
        if change["values"]:
            show_fields(screen, change["values"], in_full=True)
        elif change["fields"]:
            screen.line(f"  {', '.join(change['fields'])}")


def _revert(client: Client, screen: Screen, ids: Sequence[str], *, dry_run: bool, yes: bool) -> None:
    previews = _previews(client, ids)
    plan = [preview.value for preview in previews.values()]
    if not screen.as_json:
        show(screen, plan, in_full=True)
    for text in dict.fromkeys(text for change in plan for text in change["warnings"]):
        names = listed(change["name"] for change in plan if text in change["warnings"])
        screen.warning(f"{names}: {text}" if len(plan) > 1 else text)
    if any(change["action"] == "create" for change in plan):
        screen.hint("A deleted job is restored as disabled. Its history, job tokens and ping URL are gone.")
    pending = {id_: preview for id_, preview in previews.items() if preview.value["action"] != "same"}
    if dry_run or not pending:
        screen.result(plan)
        why = f"Without --dry-run: {summary(plan)}" if pending else "The current definition is the same."
        screen.hint(f"Nothing was changed. {why}")
        return
    if not yes and (screen.as_json or sys.stdin is None or not sys.stdin.isatty()):
        raise Failure("nothing was changed; add --yes to revert without confirmation", USAGE)
    if not yes and not click.confirm("Revert?", err=True):
        raise Failure("nothing was changed", INTERRUPTED)
    _store(client, screen, pending)
    screen.result(plan)


def _previews(client: Client, ids: Sequence[str]) -> dict[str, ApiResponse]:
    """Check every change before any is reverted. Raises Failure."""
    previews, id_of = dict[str, ApiResponse](), dict[str, str]()
    for id_ in sorted(
        set(ids), key=lambda change_id: (len(change_id), change_id), reverse=True
    ):  # parents were deleted last
        try:
            previews[id_] = client.call("POST", url_path("changes", id_, "revert"), body={"dry_run": True})
        except ApiFailure as error:
            raise _explained(error, id_) from None
        name = previews[id_].value["name"]
        if name in id_of:
            raise _explained(Failure(f'change {id_of[name]} also belongs to "{name}"; specify only one', USAGE), id_)
        if missing := set(previews[id_].value["missing_parents"]) - id_of.keys():
            why = f'"{name}" runs after "{min(missing)}", which does not exist; add the ID of its deletion'
            raise _explained(Failure(why, USAGE), id_)
        id_of[name] = id_
    return previews


def _store(client: Client, screen: Screen, previews: dict[str, ApiResponse]) -> None:
    """Revert the changes, unless a job differs from its preview. A failure names those that are left."""
    enabled: list[str] = []
    try:
        for at, (id_, (headers, plan)) in enumerate(previews.items()):
            revision = {"If-Match": headers["ETag"]} if "ETag" in headers else {}
            try:
                result = client.call("POST", url_path("changes", id_, "revert"), headers=revision).value
            except Failure as error:
                left = f"meshcron changes --revert {' '.join(list(previews)[at:])}"
                raise _explained(error, id_, f"Reverted {at} of {len(previews)}. To continue: {left}") from None
            screen.line(f'{"Restored" if plan["action"] == "create" else "Reverted"} job "{plan["name"]}".')
            enabled += [plan["name"]] if plan["was_enabled"] else []
            for text in sorted(set(result["warnings"]) - set(plan["warnings"])):
                screen.warning(text)
    finally:
        if enabled:  # children first, so that none misses a run of its parent
            screen.hint(f"To enable what was enabled before: meshcron enable {shlex.join(reversed(enabled))}")


def _explained(error: Failure, id_: str, outcome: str = "Nothing was changed") -> Failure:
    return Failure(f"cannot revert change {id_}: {error}. {outcome}", error.exit_code)
