"""The command exec: run a command at once on the machines that match, and show what each writes."""

from __future__ import annotations

import sys
from typing import Any

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, USAGE, ApiFailure, Failure
from meshcron.cli.base.options import ON, RAW, needs_newer_leader, pair, secret_forms, with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs.job_options import command_line
from meshcron.cli.runs.executions import kill_lines
from meshcron.cli.runs.run import exit_code, follow

PLACES = "--tag role=web, --on web2, or --all"


@click.command("exec")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option("--tag", "tags", metavar="K=V[:N]", multiple=True, callback=pair, help="On agents with this tag.")
@ON
@click.option("--all", "everywhere", is_flag=True, help="On every agent.")
@click.option("--env", metavar="K=V", multiple=True, callback=pair, help="Add to the environment (repeatable).")
@click.option(
    "--secret", "secrets", metavar="NAME[:file]", multiple=True, callback=secret_forms, help="Give it this secret."
)
@click.option("--user", "run_as_user", metavar="USER", help="Run as this user (the agent's --run-as must allow it).")
@click.option("--cwd", metavar="DIR", help="Run in this folder.")
@click.option("--timeout", metavar="TIME", help="Kill the command after this time, such as 10m.")
@RAW
@with_screen
@with_client
@click.pass_context
def exec_(
    ctx: click.Context,
    client: Client,
    screen: Screen,
    /,
    command: tuple[str, ...],
    tags: dict[str, str],
    agents: tuple[str, ...],
    everywhere: bool,
    raw: bool,
    **settings: Any,
) -> None:
    """Run a command at once on the machines that match.

    Each line that it writes begins with the name of its machine. The exit code is 0 where all machines did well, else
    the code of the first that did not. "meshcron history" shows it later. One word after -- is a command for the shell
    as it stands; several words are quoted, so that each stays one.
    """
    if not any(word.strip() for word in command):
        raise Failure("name a command. Try: meshcron exec --all -- uptime", USAGE)
    if [bool(tags), bool(agents), everywhere].count(True) != 1:
        raise Failure(f"choose the agents with exactly one of these: {PLACES}", USAGE)
    where = {"tags": tags} if tags else {"agents": agents} if agents else {"all": True}
    body = {"command": command_line(command), **where, **{key: value for key, value in settings.items() if value}}
    with needs_newer_leader("exec"):
        response = client.call("POST", url_path("exec"), body=body)
    job, run_id = response.value, response.headers.get("X-Meshcron-Run", "")
    try:
        executions = follow(client, screen, job, run_id, raw=raw, named=True)
    except KeyboardInterrupt:
        raise Failure(_interrupted(client, job["name"], run_id), INTERRUPTED) from None
    screen.result(executions)
    ctx.exit(exit_code(executions))


def _is_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _interrupted(client: Client, name: str, run_id: str) -> str:
    """Ask the user whether to kill the command. Returns what happened to the command."""
    still_running = f"the command is still running; meshcron output {name} -f shows it, meshcron kill {name} ends it"
    if not _is_terminal():
        return still_running
    try:
        if not click.confirm("\nKill it on all machines?", err=True):
            return still_running
        killed = client.call("POST", url_path("runs", run_id, "kill")).value
    except click.Abort:
        return still_running
    except ApiFailure:  # it has ended by itself meanwhile
        return "it had ended already"
    return "\n".join(kill_lines(killed, name)) or "it had ended already"
