"""The group import, and the command import crontab."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import click
from msgspec.structs import replace

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.client_only import refusal
from meshcron.cli.base.failures import USAGE, Failure
from meshcron.cli.base.groups import Group
from meshcron.cli.base.options import on_machine, with_optional_client, with_screen
from meshcron.cli.base.screen import Screen, warn
from meshcron.cli.files.crontabs import (
    Crontab,
    is_read_by_cron,
    of_all_users,
    on_all_machines,
    on_this_machine,
    refused_if_ignored,
    with_examples,
    without_packaged,
)
from meshcron.cli.files.import_dkron import dkron
from meshcron.cli.files.import_ofelia import ofelia
from meshcron.cli.files.importing import ask
from meshcron.cli.files.take_over import (
    Plan,
    give_back_lines,
    machine_name,
    owners_of,
    plans_of,
    restore_without_agent,
    take_over_lines,
)
from meshcron.cli.machine.allowed_users import allow_users
from meshcron.formats.run_as import accepts_user
from meshcron.text import secret_variables
from meshcron.text.cron import taken_lines
from meshcron.text.cron.cron_environment import UNLIKE_CRON
from meshcron.text.cron.crontab import DIALECTS

KINDS = {
    "job": "new",
    "same": "there",
    "off": "off",
    "left": "left",
    "error": "wrong",
    "changed": "changed",
    "gone": "deleted",
    "differs": "differs",
}
"""The label for each kind of line in the plan. Settings are not listed."""


@click.group("import", cls=Group)
def import_() -> None:
    """Import jobs from a crontab, Dkron or Ofelia."""


@import_.command("crontab")
@click.argument("file", required=False, metavar="[FILE]")
@click.option("--user", metavar="NAME", help="Owner of the crontab (default: the current user).")
@click.option("--system", is_flag=True, help="Import /etc/crontab and /etc/cron.d, or a FILE with a user column.")
@click.option("--all-users", is_flag=True, help="Import the crontabs of all users of this machine, and the system's.")
@click.option("--all-agents", is_flag=True, help="Import the crontabs of all machines in the cluster.")
@on_machine("Machine that runs the jobs (default: this one).")
@click.option("--tz", metavar="ZONE", help="Time zone of the crontab (default: this machine's).")
@click.option("--dialect", type=click.Choice(list(DIALECTS)), help="Cron implementation (default: detected).")
@click.option(
    "--standalone/--no-standalone",
    default=True,
    help="Start new jobs even without the cluster, as cron does (default).",
)
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--take-over", is_flag=True, help="Enable the jobs, and comment out their crontab lines.")
@click.option("--give-back", is_flag=True, help="Undo --take-over: restore the lines, and disable their jobs.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_screen
@with_optional_client
def crontab(
    connect: Callable[[], Client],
    screen: Screen,
    /,
    file: str | None,
    user: str | None,
    system: bool,
    all_users: bool,
    all_agents: bool,
    agent: str | None,
    tz: str | None,
    dialect: str | None,
    standalone: bool,
    dry_run: bool,
    take_over: bool,
    give_back: bool,
    yes: bool,
) -> None:
    """Import the lines of a crontab as jobs.

    Shows a plan first. Jobs are added disabled, for this machine, with the user and time zone of the crontab. cron
    keeps running them until you use --take-over. Repeat that to apply later edits of the crontab. With --all-users, it
    also adds the owners of the lines to the setting run_as. Variables with passwords become secrets, except in the jobs
    of a user. Wrong lines stay in the crontab, and the exit code is then 2.
    """
    if sys.platform != "linux" and not all_agents:
        raise refusal("import crontab")
    _check_options(click.get_current_context().params)

    def local_crontabs(machine: str) -> list[Crontab]:
        if all_users:
            return list(map(with_examples, of_all_users(machine, tz or "", dialect or "")))
        found = on_this_machine(file, user, system=system, agent=machine, zone=tz or "", dialect=dialect or "")
        if file and not found:
            raise Failure(f"cron does not read {file}. To import it anyway, copy it to another directory", USAGE)
        return list(map(_for_named_machine if agent else with_examples, found))

    if give_back:
        _give_back(connect, screen, local_crontabs(agent or ""), dry_run=dry_run, yes=yes)
        return
    client = connect()
    found = on_all_machines(client) if all_agents else local_crontabs(agent or machine_name(client))
    found = without_packaged(found) if (system and not file) or all_users else found
    found = list(map(refused_if_ignored, found)) if take_over else found
    usable = [replace(crontab, standalone=standalone) for crontab in found if not crontab.refusal]
    plans = plans_of(client, usable, dry_run=True, take_over=take_over, run_as=owners_of(usable) if all_users else ())
    refused = [crontab for crontab in (*found, *(plan.crontab for plan in plans)) if crontab.refusal]
    plans = [plan for plan in plans if not plan.crontab.refusal]
    new_users = _new_users(client, plans) if all_users and take_over else []
    screen.result(
        [{"file": plan.crontab.place, "agent": plan.crontab.agent, "lines": plan.lines} for plan in plans],
        lambda: _show(screen, plans, new_users),
    )
    if take_over and not dry_run:
        plans = _take_over(client, screen, plans, new_users, yes=yes)
    elif not dry_run and any(plan.count("job") for plan in plans):
        plans = _add(client, screen, [plan.crontab for plan in plans], file, all_agents=all_agents, yes=yes)
    is_pending = not (take_over or dry_run) and any(plan.count("changed", "gone") for plan in plans)
    _fail_if_incomplete(
        [*refused, *(plan.crontab for plan in plans if plan.crontab.refusal)], plans, is_pending=is_pending
    )


def _check_options(given: Mapping[str, object]) -> None:
    """Refuse options that exclude each other."""
    file, user, system, take_over, all_agents = map(given.get, ("file", "user", "system", "take_over", "all_agents"))
    if given["all_users"] and (all_agents or file or user or system or given["agent"]):
        raise Failure("--all-users cannot be used with FILE, --user, --system, --all-agents or --on", USAGE)
    if given["give_back"] and (take_over or all_agents or file == "-"):
        raise Failure("--give-back cannot be used with --take-over, --all-agents or standard input", USAGE)
    if all_agents and (take_over or file or user or system or any(map(given.get, ("agent", "tz", "dialect")))):
        raise Failure(
            "--all-agents cannot be used with FILE, --user, --system, --on, --tz, --dialect or --take-over. "
            "To take over a crontab, use --take-over on its machine",
            USAGE,
        )
    if user and system:
        raise Failure("a system crontab has its own user column. Use either --user or --system", USAGE)
    if take_over and file == "-":
        raise Failure("--take-over changes the crontab. Specify its file, or use --user or --system", USAGE)


def _new_users(client: Client, plans: Iterable[Plan]) -> list[str]:
    """The users of the planned jobs that the setting run_as lacks."""
    name = machine_name(client)
    facts = {member["Name"]: member["facts"] for member in client.get(url_path("members"))}.get(name, {})
    users = {line["job"].get("run_as_user") for plan in plans for line in plan.lines if line["line"] in plan.jobs}
    return sorted(user for user in users if user and not accepts_user(user, facts))


def _for_named_machine(crontab: Crontab) -> Crontab:
    """A copy of a crontab may come from a machine with other variables."""
    return crontab if is_read_by_cron(crontab) else replace(crontab, environment=None, refusal="")


def _fail_if_incomplete(refused: Iterable[Crontab], plans: Iterable[Plan], *, is_pending: bool = False) -> None:
    """Raise Failure with the reasons, if the command has left out a crontab, a wrong line or an edit."""
    reasons = [f"{crontab.place} on {crontab.agent} is skipped: {crontab.refusal}" for crontab in refused]
    if wrong := sum(plan.count("error") for plan in plans):
        lines = "1 line" if wrong == 1 else f"{wrong} lines"
        reasons.append(f"{lines} cannot be imported. Correct the crontab as the plan says, and import again")
    if is_pending:
        reasons.append("the crontab was edited since its import. To change its jobs, use --take-over")
    if reasons:
        raise Failure(". ".join(reasons), USAGE)


def _add(
    client: Client, screen: Screen, found: Sequence[Crontab], file: str | None, *, all_agents: bool, yes: bool
) -> list[Plan]:
    if not yes:
        ask("Add the new jobs as disabled?", file)
    plans = plans_of(client, found, dry_run=False, take_over=False)
    how = "the same command with --take-over"
    if all_agents:
        how = "--all-users --take-over on each machine"
    elif file == "-":
        how = "--take-over with the crontab's file, --system or --user"
    new = sum(plan.count("job") for plan in plans)
    screen.note(f"{new} added, disabled: cron still runs them. To let meshcron run them, use {how}")
    return plans


def _take_over(client: Client, screen: Screen, plans: list[Plan], new_users: Sequence[str], *, yes: bool) -> list[Plan]:
    if not yes and (new_users or any(plan.count("job", "same", "changed", "gone") for plan in plans)):
        ask("Let meshcron run these lines, and comment them out in the crontab?")
    if new_users:
        allow_users(client, new_users)
    plans = take_over_lines(client, [plan.crontab for plan in plans])
    counts = {
        "taken over: enabled in meshcron, and commented out in the crontab": ("job", "same"),
        "changed": ("changed",),
        "disabled, because the line was deleted": ("gone",),
    }
    for words, kinds in counts.items():
        if count := sum(plan.count(*kinds) for plan in plans):
            screen.note(f"{count} {words}")
    if count := sum(map(_count_unnamed, plans)):
        screen.note(f"{count} got the name of their job")
    return plans


def _count_unnamed(plan: Plan) -> int:
    entries = taken_lines.entries(plan.crontab.text)
    return sum(entries[number].is_taken and not entries[number].name for number in plan.jobs)


def _give_back(
    connect: Callable[[], Client], screen: Screen, found: Sequence[Crontab], *, dry_run: bool, yes: bool
) -> None:
    readable = [crontab for crontab in found if crontab.text or not crontab.refusal]
    try:
        client = connect()
        name = machine_name(client)
        named = [replace(crontab, agent=crontab.agent or name) for crontab in readable]
        plans = plans_of(client, named, dry_run=True, take_over=False)
    except Failure as failure:
        if dry_run:
            raise
        warn(f"cannot disable the jobs: {failure.reason}")
        warn("a job stays enabled, but is paused with a notification when it finds its line in cron")
        if not yes:
            ask("Restore the lines anyway?")
        restore_without_agent(readable, screen)
    else:
        give_back_lines(client, screen, plans, dry_run=dry_run, yes=yes)
    _fail_if_incomplete([crontab for crontab in found if crontab not in readable], ())


def _show(screen: Screen, plans: Sequence[Plan], new_users: Sequence[str]) -> None:
    for plan in plans:
        crontab, listed = plan.crontab, [line for line in plan.lines if line["kind"] in KINDS]
        has_standalone = any(line["job"].get("standalone") for line in listed)
        about = (
            f"{crontab.user or 'system'}, {crontab.timezone}, {crontab.cron} dialect{', standalone' * has_standalone}"
        )
        screen.line(f"{crontab.place} on {crontab.agent} ({about}):" + ("" if listed else " no jobs"))
        if listed:
            screen.table(("LINE", "", "JOB", "WHEN", "COMMAND"), [_row(crontab, line) for line in listed])
        message: dict[str, list[str]] = {}
        for line in listed:
            for remark in line["remarks"]:
                message.setdefault(remark, []).append(str(line["line"]))
        for remark, numbers in message.items():
            screen.line(f"  line{'s' * (len(numbers) > 1)} {', '.join(numbers)}: {remark}")
        screen.line("")
    if not plans:
        screen.line("No crontab to import.")
    if new_users:
        screen.line(f"The setting run_as gets these users: {', '.join(new_users)}")
    if any(plan.count("job") for plan in plans):
        click.echo("\n  ".join(["Unlike under cron:", *UNLIKE_CRON]))


def _row(crontab: Crontab, line: dict[str, Any]) -> tuple[object, ...]:
    job = line["job"]
    when = line["words"] or job.get("schedule", "")
    command = job.get("command") or secret_variables.hidden(crontab.text.split("\n")[line["line"] - 1].strip())
    return (
        line["line"] or "",
        "taken" if job and line["kind"] == "off" else KINDS[line["kind"]],
        job.get("name", ""),
        when,
        (command if len(command) <= 60 else f"{command[:57]}...").encode(errors="replace").decode(),
    )


import_.add_command(dkron)
import_.add_command(ofelia)
